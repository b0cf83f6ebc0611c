#!/usr/bin/env bash
# Writes with a function `set_confirmed` for redis-cli, and looks up the primary again after each failure.
# Arguments: the source of the function, the group, the prefix of the keys, the ports of the nodes.
eval "$1"
group=$2 prefix=$3 node=$4

value=0
primary=
# Ends when the test closes standard input.
while read -r -t 0.02 || [ $? -gt 128 ]; do
  value=$((value + 1))
  [ -n "$primary" ] || primary=$(redis-cli -p "$node" SENTINEL GET-MASTER-ADDR-BY-NAME "$group" | sed -n 2p)
  if [ -n "$primary" ] && set_confirmed 127.0.0.1 "$primary" "$prefix$value" "$value"; then
    printf '{"wrote": %d}\n' "$value"
  else
    printf '{"failed": %d}\n' "$value"
    primary=
  fi
done
