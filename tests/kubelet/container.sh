#!/bin/sh
# container.sh NAME [MODE]: the program of the scenarios' containers. It notes its start and its signals, and uses no CPU in between.
# SIGUSR1 makes it exit with 0, and SIGUSR2 with 1.
name=$1 mode=${2-}
note() { echo "$name $1" >>/test/journal; }
leave() {
    echo "log of $name"
    [ "$mode" != message ] || echo "last words" >/dev/termination-log
    exit "$1"
}
trap 'note TERM; case $mode in stubborn) ;; unclean) leave 3 ;; *) leave 0 ;; esac' TERM
trap 'leave 0' USR1
trap 'leave 1' USR2
note start
case $mode in
succeeds) leave 0 ;;
fails) leave 1 ;;
fails-once) if mkdir /test/failed; then leave 1; else leave 0; fi ;;
esac
while :; do
    sleep 86400 &
    wait
done
