#!/usr/bin/env bash
# Replaces the C compiler and archiver of a foreign target by creating empty output files.
# `cargo check` runs the build scripts of SQLite and AWS-LC, but never links what they produce.
set -eu

previous=
for argument; do
    case $previous in
        -o | cq | cqD) : >"$argument" ;;
    esac
    case $argument in
        -Fo*) : >"${argument#-Fo}" ;;
        -out:*) : >"${argument#-out:}" ;;
    esac
    previous=$argument
done
