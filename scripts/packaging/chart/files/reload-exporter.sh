#!/bin/sh
# Gives redis_exporter a changed password. Restarting its container instead would take the pod out of the Service.
# The arguments are the file of the password, the exporter's password file, and the address under which it looks the password up.
set -u
source=$1 target=$2 address=$3 given="" seen=""
# As process 1, the shell would ignore SIGTERM.
trap 'exit 0' TERM

# reload PASSWORD: the image has no HTTP client but bash.
reload() {
  escaped=$(printf %s "$1" | sed 's/[\\"]/\\&/g')
  printf '{"%s": "%s"}\n' "$address" "$escaped" >"$target" || return 1
  # shellcheck disable=SC2016 # bash expands it
  timeout 30 bash -c 'exec 3<>/dev/tcp/127.0.0.1/9121 && printf "GET /-/reload HTTP/1.0\r\n\r\n" >&3 && read -r _ code _ <&3 && [ "$code" = 200 ]'
}

# The loop survives every error: a container that exits makes its pod unready.
while :; do
  password=$(cat "$source")
  # Wait for one more round, in which "cfgserver run" sees the same change and has the instances accept the password.
  if [ -n "$password" ] && [ "$password" = "$seen" ] && [ "$password" != "$given" ]; then
    if reload "$password"; then
      given=$password
      echo "the exporter has the current password"
    else
      echo "the exporter has not reloaded its password: trying again"
    fi
  fi
  seen=$password
  sleep 5 &
  wait "$!"
done
