# A job of the incident campaign: job.sh KIND CODE. It sleeps until its standard input is closed, and exits with CODE.

say() {
    read -r now _ </proc/uptime
    echo "$now $INCIDENT_RUN $*" >>"$INCIDENT_LOG"
}
sleep_until_told() {
    say ready
    read -r _
}
step() {
    "$INCIDENT_PROGRAM" step "$LEASEHOLD_NAME" only -- "$@"
}

if [ "$1" = step ]; then
    sleep_until_told
    say worked
    exit 0
fi

trap 'say stopped; exit 143' TERM
say begin "$LEASEHOLD_TOKEN" "$LEASEHOLD_LEASE"
code=$2
case $1 in
    hold) sleep_until_told ;;
    work) sleep_until_told; say worked ;;
    after-step) step true || code=$?; sleep_until_told ;;
    in-step)
        # A foreground command would delay the trap, and a background one gets no input by default.
        exec 3<&0
        step sh "$0" step <&3 &
        wait $! || code=$?
        ;;
esac
trap '' TERM
say done
exit "$code"
