# Downloads folders of public repositories into $work. Sourced, not run.
# Each folder is pinned by the id of its git tree, which is a checksum of the names and contents of its files.
# shellcheck shell=bash disable=SC2154

check_out() { # check_out OWNER/REPOSITORY TAG_OR_COMMIT FOLDER TREE: sets $folder to the checked-out folder
    local clone=$work/$1-$2 found
    if [ ! -d "$clone" ]; then
        git init --quiet "$clone"
        git -C "$clone" remote add origin "https://github.com/$1"
        git -C "$clone" fetch --quiet --depth 1 --filter blob:none origin "$2:refs/pinned"
    fi
    found=$(git -C "$clone" rev-parse "refs/pinned:$3")
    [ "$found" = "$4" ] || { echo "error: $3 of $1 $2 is the tree $found, but $0 pins $4" >&2; exit 1; }
    git -C "$clone" sparse-checkout set --no-cone "/$3/"
    git -C "$clone" checkout --quiet --detach refs/pinned
    folder=$clone/$3
}

print_yaml() { # print_yaml PATTERN: prints the files of $folder that match, as one YAML file
    local file
    for file in "$folder"/$1; do
        printf '\n---\n'
        cat "$file"
    done
}
