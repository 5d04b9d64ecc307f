# Graceful shutdown in the virtual machine. Sourced by test.sh.

holds_inhibitor() {
    run 'systemd-inhibit --list --no-legend | grep "^xebec .* shutdown .* delay" &&
        [ "$(busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager InhibitDelayMaxUSec |
            cut -d " " -f 2)" -ge 90000000 ]'
}

writer_had_its_grace() { equal $'preStop\nend' "$(kubectl exec writer -- cat /data/stop)"; }

# Also shows that the pod runs again.
check_writer_stopped() {
    wait_until "the pod with the volume is back, and had its preStop hook and its grace period" writer_had_its_grace
    kubectl exec writer -- sh -c 'rm /data/stop && sync /data'
}

# logind gives a reboot up when it cannot start the target.
check_cancelled_shutdown() {
    step "Restarting D-Bus and logind" run 'systemctl restart dbus.service && systemctl restart systemd-logind.service'
    wait_until "Xebec holds an inhibitor lock, and logind waits long enough" holds_inhibitor
    step "Beginning a reboot that fails" run 'systemctl reboot --no-wall && systemctl --quiet mask --runtime reboot.target'
    wait_until "the shutdown is cancelled" run 'journalctl --boot --identifier xebec --grep "shutdown was cancelled" --quiet'
    run 'systemctl --quiet unmask --runtime reboot.target && rm -f /run/nologin'
    wait_until "the node is Ready, in the same boot" node_is_ready
    check_writer_stopped
    wait_until "Xebec holds the lock again" holds_inhibitor
    wait_until "all three pods of the example respond at its NodePort" example_responds
}

# The example's servers ignore SIGTERM: systemd's last sweep would wait 90 s for them.
nothing_was_left_to_systemd() {
    run 'journalctl --boot -1 --identifier xebec --grep "stopping pods|group of pods|pods have stopped|in time" --output short-monotonic' |
        tee "$MACHINE/stop.log"
    grep -q 'all pods have stopped' "$MACHINE/stop.log" || fail "the pods were not stopped"
    ! grep 'in time' "$MACHINE/stop.log" || fail "a group of pods ran into its timeout"
    ! grep -a 'Waiting for process' "$MACHINE/console.log" || fail "systemd waited for what was left"
}

check_reboot() {
    # The delay lets SSH return first.
    step "Rebooting" run 'systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1 systemctl reboot'
    check_recovery
    check_writer_stopped
    step "Checking that the reboot waited for nothing else" nothing_was_left_to_systemd
}
