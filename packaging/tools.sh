# A step of package.sh: installs what the others need. `runner` is what runs a program of $ARCH here.
tools=(dpkg-dev rpm python3 binutils patchelf curl ca-certificates debian-archive-keyring)
runner=()
if [ "$ARCH" != "$(uname -m)" ]; then
    tools+=("g++-${ARCH/_/-}-linux-gnu" qemu-user)
    runner=("qemu-$ARCH" -L "/usr/$ARCH-linux-gnu")
    export "CARGO_TARGET_${ARCH^^}_UNKNOWN_LINUX_GNU_LINKER=$ARCH-linux-gnu-gcc"
    [ -n "${BINARY:-}" ] || [ -d "$(${RUSTC:-rustc} --print target-libdir --target "$triple")" ] || rustup target add "$triple"
fi
if ! dpkg --status "${tools[@]}" >/dev/null 2>&1; then
    { apt-get update -q && DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${tools[@]}"; } >/dev/null ||
        fail "packages are built on Debian or Ubuntu, with: apt-get install ${tools[*]}"
fi
