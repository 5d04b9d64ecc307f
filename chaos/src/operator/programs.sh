#!/usr/bin/env bash
# programs.sh FOLDER XEBEC KUBECTL IMAGES: fills FOLDER with what the operator's machines have below /usr besides Debian.
set -euo pipefail
umask 022
usr=$1
mkdir -p "$usr"/{local/{bin,share},share/xebec/images,lib/systemd/system/xebec-.service.d}
install -t "$usr/local/bin" "${0%/*}"/{steps,inspect}.sh
install "$3" "$usr/local/bin/kubectl"
cp "$4" "$usr/share/xebec/images"
echo 'node-label: [example.com/more=yes]' >"$usr/local/share/more.yaml"

# The last line of a binary is the number of its build.
strip -o "$usr/local/bin/xebec" "$2"
printf '\n0\n' >>"$usr/local/bin/xebec"
# A purge deletes the installed binary.
ln "$usr/local/bin/xebec" "$usr/local/share/xebec"

# An upgrade hashes the binary at each poll, which takes seconds for an unoptimised one. These builds differ at their ends.
install /dev/stdin "$usr/local/bin/sha256sum" <<'END'
#!/bin/sh
tail --bytes 4096 "$@" | /usr/bin/sha256sum
END

cat >"$usr/lib/systemd/system/xebec-.service.d/operator.conf" <<'END'
[Service]
ExecStartPre=/bin/sh -c '! tail -n 1 /usr/local/bin/xebec | cmp -s - /root/failing-build'
END
# The packages' own containerd is not used.
ln -s /dev/null "$usr/lib/systemd/system/containerd.service"
