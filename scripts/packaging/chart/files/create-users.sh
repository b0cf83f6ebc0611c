#!/bin/sh
# Creates the users for applications and Prometheus on the nodes. Their rules are those of docs/security/authentication.md.
# The arguments are the options with which redis-cli reaches the nodes. AUTH_DIR has the keys of the Secret as files.
# CHOSEN_PASSWORDS has a line for each key that the operator has set in the values.
set -eu
cd "$AUTH_DIR"

APP_RULES="allchannels +@connection +@pubsub -@admin -publish +info +role +sentinel|ckquorum +sentinel|get-master-addr-by-name +sentinel|get-primary-addr-by-name +sentinel|master +sentinel|masters +sentinel|primaries +sentinel|primary +sentinel|replicas +sentinel|sentinels +sentinel|slaves"
EXPORTER_RULES="+ping +info +role +client|setname +client|setinfo +sentinel|ckquorum +sentinel|master +sentinel|masters +sentinel|replicas +sentinel|sentinels +sentinel|slaves +cfg|explain +cfg|metrics +cfg|nodes +cfg|proxies +cfg|rollout +cfg|status"

NEWLINE='
'

nodes() { REDISCLI_AUTH=$(cat node-password) timeout 10 redis-cli "$@" 2>&1 || true; }

# has_line LINE TEXT
has_line() {
  case $NEWLINE$2$NEWLINE in
    *"$NEWLINE$1$NEWLINE"*) return 0 ;;
    *) return 1 ;;
  esac
}

# update USER FILE RULES OPTION...: creates the user. One that exists keeps its rules, its passwords, and whether it is enabled. It gets
# the file's password too if the Secret had another at the last run. A disabled user without permissions remembers that one, because
# "helm template" cannot. At the first run, only a password from the values counts as new.
update() {
  user=$1 file=$2 rules=$3 record=cfgserver-chart-$1
  shift 3
  digest=$(printf %s "$(cat "$file")" | sha256sum) && digest=${digest%% *}
  users=$(nodes "$@" ACL USERS) && reply=$users && has_line default "$users" || return 1
  last=$digest
  ! has_line "$file" "${CHOSEN_PASSWORDS:-}" || last=""
  if has_line "$record" "$users"; then
    last=$(nodes "$@" ACL GETUSER "$record") && reply=$last && has_line passwords "$last" || return 1
  fi
  if ! has_line "$user" "$users"; then
    rules="on $rules #$digest" outcome="created the user $user"
  elif ! has_line "$digest" "$last"; then
    rules="#$digest" outcome="the user $user exists, and accepts $file too"
  else
    rules="" outcome="the user $user exists, and stays as it is"
  fi
  if [ -n "$rules" ]; then
    # shellcheck disable=SC2086 # each rule is a word
    reply=$(nodes "$@" ACL SETUSER "$user" $rules) && has_line OK "$reply" || return 1
  fi
  reply=$(nodes "$@" ACL SETUSER "$record" reset "#$digest") && has_line OK "$reply"
}

# create USER FILE RULES OPTION...: repeats the update until the nodes take it.
create() {
  while :; do
    # The Secret may not exist yet, or have a password that the nodes do not accept yet.
    if [ ! -s node-password ]; then
      reply="the Secret has no node-password"
    elif [ ! -s "$2" ]; then
      echo "the Secret has no $2: the user $1 is not created"
      return
    elif update "$@"; then
      break
    fi
    echo "waiting to create the user $1: ${reply:-no reply from the nodes}"
    case $reply in
      # Frequent failures would raise an alert.
      *WRONGPASS*) sleep 10 ;;
      *) sleep 1 ;;
    esac
  done
  echo "$outcome"
}

create "$APP_USER" app-password "$APP_RULES" "$@"
[ -z "${EXPORTER_USER:-}" ] || create "$EXPORTER_USER" exporter-password "$EXPORTER_RULES" "$@"
