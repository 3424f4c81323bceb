#!/usr/bin/env bash
# Installs and uses the files of `.ci/dist` as users do. Each part starts three nodes, writes a key,
# and reads it from another node:
#
# - the wheel and the archive for x86-64, in a Debian with nothing but Python
# - the programs for x86-64 and arm64, each alone in an empty root, without /proc, /etc and /tmp
# - the image, in Docker
#
# The program for macOS cannot run here. Its wheel, its signature and the macOS that it needs are
# checked.
#
# usage: .ci/dist-test [DIR]       target/assets by default
#
# Needs root. DEBIAN_MIRROR names a mirror of Debian; without it, debootstrap chooses one.
set -euo pipefail
files=$(realpath "${1:-$(dirname "$0")/../target/assets}")
cd "$(dirname "$0")/.."

part_seconds_max=120
wheel_seconds_max=60
peers=node1=http://127.0.0.1:5000,node2=http://127.0.0.1:5001,node3=http://127.0.0.1:5002

.ci/needs debootstrap ip python3 qemu-aarch64-static unshare
work=$(mktemp -d)
containers=() image=
clean() {
    [ ${#containers[@]} -eq 0 ] || docker rm --force --volumes "${containers[@]}" >/dev/null
    [ -z "$image" ] || docker image rm "$image" >/dev/null
    rm -rf --one-file-system "$work"
}
trap clean EXIT

say() { printf '\n==> %s\n' "$*"; }

# alone SCRIPT ARGUMENT…: runs a script that has no network but loopback. Its processes and mounts
# end with it.
alone() {
    timeout --kill-after=10 "$part_seconds_max" unshare --net --pid --fork --kill-child --mount \
        bash -euc "ip link set lo up; $1" "$0" "${@:2}"
}

say "the checksums"
(cd "$files" && sha256sum --check SHA256SUMS)
for target in x86_64-unknown-linux-musl aarch64-unknown-linux-musl aarch64-apple-darwin; do
    mkdir "$work/$target"
    tar -xzf "$(echo "$files"/bitacora-*-$target.tar.gz)" --strip-components=1 -C "$work/$target"
done

# three_nodes COMMAND…: COMMAND runs the program in an empty root with the directory /data.
three_nodes() {
    # shellcheck disable=SC2016  # another shell expands it
    alone '
        peers=$1; shift
        for n in 1 2 3; do
            "$@" serve --node-id "node$n" --listen "127.0.0.1:$((4999 + n))" \
                --data-dir "/data/node$n" --peers "$peers" --log-level warn &
        done
        until "$@" status >/dev/null 2>&1; do sleep 0.2; done
        "$@" status
        "$@" put colour blue --url 127.0.0.1:5000
        [ "$("$@" get colour --url 127.0.0.1:5002)" = blue ]' "$peers" "$@"
}

say "x86-64, in an empty root"
mkdir -p "$work"/empty/{x86_64,aarch64}/data
cp "$work/x86_64-unknown-linux-musl/bitacora" "$work/empty/x86_64/"
three_nodes chroot "$work/empty/x86_64" /bitacora

say "arm64, in an empty root, with an emulated processor"
cp "$work/aarch64-unknown-linux-musl/bitacora" "$work/empty/aarch64/"
cp "$(command -v qemu-aarch64-static)" "$work/empty/aarch64/qemu"
three_nodes chroot "$work/empty/aarch64" /qemu /bitacora

say "a Debian with nothing but Python"
debian=$work/debian
debootstrap --variant=minbase --include=python3-pip bookworm "$debian" \
    ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} >"$work/debootstrap" ||
    { tail "$work/debootstrap" >&2; exit 1; }
# It finds PyPI, and trusts it, as this machine does.
cp /etc/resolv.conf "$debian/etc/"
cp /etc/ssl/certs/ca-certificates.crt "$debian/etc/ssl/certs/"
cp "$files"/*.whl "$debian/srv/"

say "from the wheel to a replicated write, with two commands"
began=$(date +%s%3N)
timeout "$part_seconds_max" chroot "$debian" \
    bash -c 'pip install --break-system-packages /srv/bitacora_kv-*manylinux*_x86_64*.whl'
# shellcheck disable=SC2016
alone '
    mount -t proc proc "$1/proc"
    awk "{ print } /are a majority/ { found = 1; exit } END { exit !found }" \
        < <(chroot "$1" bitacora demo)' "$debian"
took=$(($(date +%s%3N) - began))
printf '%s ms from the wheel to a replicated write\n' "$took"
[ "$took" -lt $((wheel_seconds_max * 1000)) ]

say "the archive, the Python client and the completions"
cp -r "$work/x86_64-unknown-linux-musl" "$debian/srv/bitacora"
# shellcheck disable=SC2016
alone 'mount -t proc proc "$1/proc"; chroot "$1" bash -ec "$2"' "$debian" '
    cd /srv/bitacora
    ./bitacora up &
    until ./bitacora status >/dev/null 2>&1; do sleep 0.2; done
    ./bitacora put colour blue
    python3 -c "import bitacora_kv; assert bitacora_kv.connect()[\"colour\"] == \"blue\""
    . completions/bitacora.bash
    COMP_WORDS=(bitacora stat) COMP_CWORD=1
    _bitacora bitacora stat bitacora
    [ "${COMPREPLY[*]}" = status ]
    ls man/man1/bitacora.1 man/man1/bitacora-status.1'

say "the wheels for other systems"
while read -r platform target; do
    # shellcheck disable=SC2016
    chroot "$debian" bash -c 'pip install --quiet --no-deps --only-binary=:all: --platform "$1" \
        --target "/srv/$1" /srv/bitacora_kv-*"$1"*.whl' bash "$platform"
    cmp "$debian/srv/$platform/bin/bitacora" "$work/$target/bitacora"
    printf '%s has the program of %s\n' "$platform" "$target"
done <<END
manylinux2014_aarch64 aarch64-unknown-linux-musl
macosx_11_0_arm64 aarch64-apple-darwin
END

say "the program for macOS"
python3 - "$work/aarch64-apple-darwin/bitacora" <<'END'
import hashlib
import pathlib
import struct
import sys

program = pathlib.Path(sys.argv[1]).read_bytes()
magic, processor, _, _, commands = struct.unpack_from("<5I", program)
assert (magic, processor) == (0xFEEDFACF, 0x0100000C), "it is no program for arm64"
oldest = signature = None
at = 32
for _ in range(commands):
    command, length, first, second = struct.unpack_from("<4I", program, at)
    if command == 0x32:  # LC_BUILD_VERSION
        oldest = second >> 16
    elif command == 0x1D:  # LC_CODE_SIGNATURE
        signature = first
    at += length
assert oldest == 11, f"it needs macOS {oldest}"
# macOS kills a program if the hash of one of its pages is wrong.
assert signature, "it is not signed"
(directory,) = struct.unpack_from(">I", program, signature + 16)
directory += signature
hashes, _, _, pages, end = struct.unpack_from(">5I", program, directory + 16)
size = 1 << program[directory + 39]
for page in range(pages):
    found = hashlib.sha256(program[page * size : min(end, (page + 1) * size)]).digest()
    place = directory + hashes + 32 * page
    assert found == program[place : place + 32], f"page {page} does not match the signature"
print(f"it runs on macOS {oldest}, and its signature fits its {pages} pages")
END

say "the image"
.ci/engine
# load ARCHITECTURE: prints the name of the image.
load() {
    docker load --input "$(echo "$files"/bitacora-*-image-"$1".tar)" | sed -n 's/^Loaded image: //p'
}
image=$(load arm64)
[ "$(docker image inspect --format '{{.Architecture}}' "$image")" = arm64 ]
docker image rm "$image" >/dev/null
image=$(load amd64)
network=none
for n in 1 2 3; do
    url=http://127.0.0.1:$((4999 + n))
    containers+=("$(docker run --detach --network "$network" --read-only --cap-drop ALL \
        --env "BITACORA_NODE_ID=node$n" --env "BITACORA_LISTEN=${url#http://}" \
        --env "BITACORA_PEERS=$peers" --env "BITACORA_URL=$url" "$image")")
    network=container:${containers[0]}
done
deadline=$((SECONDS + part_seconds_max))
for container in "${containers[@]}"; do
    until [ "$(docker inspect --format '{{.State.Health.Status}}' "$container")" = healthy ]; do
        [ "$SECONDS" -lt "$deadline" ] || { docker logs "$container"; exit 1; }
        sleep 0.5
    done
done
docker exec "${containers[0]}" bitacora put colour blue
[ "$(docker exec "${containers[2]}" bitacora get colour)" = blue ]

say "all files work, $SECONDS s"
