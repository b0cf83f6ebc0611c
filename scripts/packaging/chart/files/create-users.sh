#!/bin/sh
# Creates the users for applications and Prometheus on the nodes. Their rules are those of docs/security/authentication.md.
# The arguments are the options with which redis-cli reaches the nodes. AUTH_DIR has the keys of the Secret as files.
set -eu
cd "$AUTH_DIR"

APP_RULES="allchannels +@connection +@pubsub -@admin -publish +info +role +sentinel|ckquorum +sentinel|get-master-addr-by-name +sentinel|get-primary-addr-by-name +sentinel|master +sentinel|masters +sentinel|primaries +sentinel|primary +sentinel|replicas +sentinel|sentinels +sentinel|slaves"
EXPORTER_RULES="+ping +info +role +client|setname +client|setinfo +sentinel|ckquorum +sentinel|master +sentinel|masters +sentinel|replicas +sentinel|sentinels +sentinel|slaves +cfg|explain +cfg|metrics +cfg|nodes +cfg|proxies +cfg|rollout +cfg|status"

# create USER FILE RULES OPTION...: adds the file's password to the user. Earlier passwords stay valid, so that clients can move.
create() {
  user=$1 file=$2 rules=$3
  shift 3
  while :; do
    # The Secret may not exist yet, or have a password that the nodes do not accept yet.
    if [ ! -s node-password ]; then
      reply="the Secret has no node-password"
    elif [ ! -s "$file" ]; then
      echo "the Secret has no $file: the user $user is not created"
      return
    else
      # shellcheck disable=SC2086 # each rule is a word
      reply=$(printf '>%s' "$(cat "$file")" |
        REDISCLI_AUTH=$(cat node-password) timeout 10 redis-cli "$@" -x ACL SETUSER "$user" on $rules 2>&1) || true
    fi
    [ "$reply" != OK ] || break
    echo "waiting to create the user $user: ${reply:-no reply from the nodes}"
    case $reply in
      # Frequent failures would raise an alert.
      *WRONGPASS*) sleep 10 ;;
      *) sleep 1 ;;
    esac
  done
  echo "created the user $user"
}

create "$APP_USER" app-password "$APP_RULES" "$@"
[ -z "${EXPORTER_USER:-}" ] || create "$EXPORTER_USER" exporter-password "$EXPORTER_RULES" "$@"
