#!/bin/sh
# Copies cfgserver with its loader and libraries, so that it needs nothing of the Redis image. A rename can replace a file that is in use.
set -eu
put() { cp "$1" /opt/cfgserver/new && mv /opt/cfgserver/new "/opt/cfgserver/$2"; }
LD_TRACE_LOADED_OBJECTS=1 /usr/bin/cfgserver | while read -r name _ path _; do
  case $name in /*) put "$name" ld.so ;; esac
  case $path in /*) put "$path" "${name##*/}" ;; esac
done
put /usr/bin/cfgserver cfgserver
