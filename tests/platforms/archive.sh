#!/usr/bin/env bash
# archive.sh busybox|openrc|arm64|arm64_master: the node archive in a root that has only busybox, as a service of OpenRC with a read-only /usr,
# or on an emulated ARM machine.
# shellcheck source=common.sh
. "$(dirname "$0")/common.sh"
root=$TMPDIR/root
export KUBECONFIG=$root/var/lib/xebec/server/admin.kubeconfig
# The tests' disk may be nearly full.
NO_DISK_EVICTION='--eviction-hard=memory.available<10Mi'
. tests/platforms/arm64.sh

# Makes $root the root of a mount namespace. runc cannot start containers below a chroot.
boot() {
    mkdir -p "$root"/{dev,etc,mnt,opt,proc,run,sys,tmp,var/log}
    cp /etc/resolv.conf "$root/etc"
    echo "127.0.0.1 localhost" >"$root/etc/hosts"
    tar -xzf "$XEBEC_PACKAGES"/xebec-node-*-"$(uname -m)".tgz -C "$root/opt"
    # shellcheck disable=SC2016
    unshare --mount sh -ec 'mount --bind "$0" "$0"; cd "$0"
        for folder in dev proc sys; do mount --rbind /$folder $folder; done
        mount -t tmpfs tmpfs run; pivot_root . mnt; hash -r; umount -l /mnt; : >/booted; exec sleep 86400' "$root" &
    machine=$!
    trap '[ $? = 0 ] || { tail -n 20 "$root"/var/log/xebec-*.log; print_warnings; }' EXIT
    eventually test -e "$root/booted"
}
inside() { nsenter --mount --target "$machine" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }

boot_busybox() {
    install -D "$(command -v busybox)" "$root/bin/busybox"
    chroot "$root" /bin/busybox --install -s /bin
    boot
    inside mount --make-rshared /
}

start_server() {
    install -D -t "$root/var/lib/xebec/agent/images" "$root"/opt/xebec/share/xebec/images/*
    inside /opt/xebec/bin/xebec server "$NO_DISK_EVICTION" "$@" >"$root/var/log/xebec-server.log" 2>&1 &
}

with_busybox() {
    boot_busybox
    step "The preflight checks pass"
    inside /opt/xebec/bin/xebec check
    step "The node runs the example and a local volume"
    start_server --node-name busybox
    eventually kubectl apply -f packaging/examples/hello.yaml
    eventually example_responds
    eventually prints 'Hello from' curl -sm 5 --noproxy '*' http://198.19.255.2:30080
    write_to_volume
    eventually inside /opt/xebec/bin/xebec status
    step "Every program of the archive loads"
    local program status
    for program in $(inside find /opt/xebec/bin /opt/xebec/libexec -type f); do
        inside "$program" --help >/dev/null 2>&1 </dev/null && status=0 || status=$?
        [ $status -lt 126 ] || fail "$program ended with $status"
    done
}

with_openrc() {
    # shellcheck disable=SC2016
    local token='a "token" with $igns, `quotes` and \ in it' container
    cp -a "$TOOLS/openrc" "$root"
    # So OpenRC leaves the kernel's settings alone. No other service is wanted.
    echo 'rc_sys=lxc' >>"$root/etc/rc.conf"
    rm -f "$root"/etc/runlevels/*/* "$root"/etc/init.d/*
    printf '#!/sbin/openrc-run\nstart() { :; }\n' | install /dev/stdin "$root/etc/init.d/localmount"
    boot
    inside sh -ec 'mount --bind /usr /usr; mount -o remount,bind,ro /usr /usr; mkdir /run/openrc; : >/run/openrc/softlevel; openrc default'

    step "A witness that is installed before its master waits for it"
    prints 'joins as soon as' inside /opt/xebec/bin/xebec install witness --join https://198.19.255.2:6443 --token "$token"
    eventually prints 'waiting to join' inside /opt/bin/xebec status
    inside /opt/bin/xebec uninstall --purge </dev/null

    step "A master is installed into /opt/bin, and a second installation changes nothing"
    inside /opt/xebec/bin/xebec install server --token "$token" "$NO_DISK_EVICTION"
    prints xebec-server inside rc-update show default
    prints 'already running' inside /opt/xebec/bin/xebec install server --token "$token"
    write_to_volume
    container=$(kubectl get pod volume -o 'jsonpath={.status.containerStatuses[0].containerID}')

    step "Names resolve through the NSS modules of another glibc, and the token has arrived unchanged"
    echo 'hosts: files myhostname' >"$root/etc/nsswitch.conf"
    local name host=$HOSTNAME
    hostname pi.local
    for name in pi.local api.localhost; do
        prints 'ok +token' inside /opt/bin/xebec check witness --join "https://$name:6443" --token "$token"
    done
    prints 'cannot reach' inside /opt/bin/xebec check witness --join https://unknown.local:6443
    hostname "$host"

    step "The service comes back from kill -9 and from a wrong flag, and its containers keep running"
    kill -KILL "$(inside cat /run/xebec-server.ready)"
    eventually inside /opt/bin/xebec status
    prints 'previous configuration was restored' inside /opt/bin/xebec install server --skip-checks --audit-policy-file /missing
    eventually volume_is_kept
    prints "${container:?}" kubectl get pod volume -o 'jsonpath={.status.containerStatuses[0].containerID}'

    step "The token restores a snapshot, and the service is stopped and started for that"
    inside /opt/bin/xebec snapshot save /snapshot
    prints 'This master is ready' inside /opt/bin/xebec cluster restore /snapshot --replace --token "$token"

    step "Nothing is left after the removal"
    inside /opt/bin/xebec uninstall --purge </dev/null
    for name in etc/init.d/xebec-server etc/xebec opt/bin/xebec var/lib/xebec; do [ ! -e "$root/$name" ] || fail "/$name is left"; done
    for name in xebec containerd supervise; do ! pgrep --list-full $name --runstates R,S,D || fail "processes are left"; done
}

"with_$1"
step "Passed"
