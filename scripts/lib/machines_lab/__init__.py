"""Follows the manual on machines with a real systemd. Started by scripts/lib/machines."""
