# The container image under podman, with cgroup v2. Sourced by test.sh.
# shellcheck shell=bash

pods_are_in_the_containers_cgroup() {
    # shellcheck disable=SC2016
    run 'grep "^0::.*libpod.*/kubepods/" /proc/$(pgrep --newest --full "^sleep 86400")/cgroup'
}

copy_kubeconfig() { run 'podman exec xebec cat /etc/rancher/k3s/k3s.yaml' >"$MACHINE/kubeconfig"; }

# The host unpacks the layers and verifies their checksums, which is slow under emulation.
load_image() {
    podman --root "$MACHINE/storage" --runroot "$MACHINE/podman" --tmpdir "$MACHINE/podman" --storage-driver overlay --events-backend none \
        load --quiet --input "${XEBEC_PACKAGES:?name a folder with the image}"/xebec-image-*-x86_64.tar
    tar --create --mtime=@1 --file "$MACHINE/share/storage.tar" --directory "$MACHINE" storage/overlay{,-images,-layers}
    run 'mkdir -p /var/lib/containers && tar --extract --blocking-factor 1000 --file /mnt/storage.tar --directory /var/lib/containers'
}

# Engines give a container its own cgroup namespace, and testcontainers asks for the host's. The second container takes over the
# volume of the first.
check_image() {
    local namespace image
    step "Loading the image" load_image
    image=$(run 'podman images --format "{{.Repository}}:{{.Tag}}"')
    rm -f "$MACHINE/written"
    for namespace in private host; do
        step "Starting a container with --cgroupns $namespace" run "podman run --detach --name xebec --hostname vm --privileged \
            --cgroupns $namespace --volume data:/var/lib/xebec --publish 6443:6443 --publish 30080:30080 $image server"
        wait_until "it has written a kubeconfig" copy_kubeconfig
        wait_until "the example and a pod with a volume are applied" kubectl apply -f packaging/examples/hello.yaml -f tests/vm/volume.yaml
        check_workloads
        step "Checking that pods are in the container's cgroup" pods_are_in_the_containers_cgroup
        wait_until "xebec status reports no problem" run 'podman exec xebec xebec status'
        step "Removing the container" run 'podman rm --force xebec'
    done
    rm "$MACHINE/written"
}
