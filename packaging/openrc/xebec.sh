#!/sbin/openrc-run
# `xebec install` replaces this file. Make changes in /etc/conf.d/xebec-ROLE.
# shellcheck shell=sh disable=SC2034
role=${RC_SVCNAME#xebec-}
description="Xebec $role"
supervisor=supervise-daemon
command=/usr/local/bin/xebec
command_args="$role --config /etc/xebec/$role.yaml"
: "${output_log:=/var/log/$RC_SVCNAME.log}" "${error_log:=$output_log}"
respawn_delay=5
respawn_max=0
# At a shutdown the service stops its pods first.
: "${retry:=TERM/180/KILL/5}"

depend() {
    need localmount
    want cgroups
    after net firewall netmount
}

start_pre() {
    checkpath --quiet --file --mode 0600 "$output_log"
    # Volumes propagate their mounts, which systemd allows by default.
    [ "$role" = witness ] || mount --make-rshared /
    # The process writes its id there once it is ready.
    export XEBEC_READY_FILE="/run/$RC_SVCNAME.ready"
    rm -f "$XEBEC_READY_FILE"
    set -a
    # shellcheck source=/dev/null
    [ ! -e "/etc/xebec/$role.env" ] || . "/etc/xebec/$role.env"
    set +a
}
