#!/bin/sh
# Stands in for OpenNebula's downloader, for a local file and no options.
[ "$1" = -- ] && exec cp "$2" "$3"
