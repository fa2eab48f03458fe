# shellcheck shell=bash
# Keeps the compiled third-party packages between runs of .ci/run. The workspace's own are never kept.

# Cargo's files hold absolute paths, so the target directory is part of the key.
kept_dependencies=${cache:?}/dependencies-$({
    rustc -vV && cc --version && echo "${target:?} ${RUSTFLAGS:-}"
    cat Cargo.{toml,lock} .ci/{setup,rustc}.sh
} | sha256sum | cut -c 1-12)

# Only a target directory that this run has filled is kept. Another may hold a developer's builds.
is_target_new=false

restore_dependencies() {
    [ ! -e "$target" ] || return 0
    is_target_new=true
    [ -d "$kept_dependencies" ] || return 0
    touch "$kept_dependencies"
    cp -a "$kept_dependencies" "$target"
    step "the compiled dependencies are restored"
}

# copy_dependencies TARGET COPY PROFILE
copy_dependencies() {
    local folder=$1/${3/#dev/debug}
    # Hard links save copying the workspace's files, but need one file system.
    mkdir -p "$2" && { cp -al "$folder" "$2" 2>/dev/null || cp -a "$folder" "$2"; } &&
        CARGO_TARGET_DIR=$2 cargo clean --quiet --workspace --profile "$3"
}

keep_dependencies() {
    local links=${tools:?}/dependencies copy=$kept_dependencies.$$
    $is_target_new && [ ! -d "$kept_dependencies" ] || return 0
    # Another run may be using a recent one.
    find "$cache" -maxdepth 1 -name 'dependencies-*' -mmin +180 -exec rm -rf {} + &&
        copy_dependencies "$target" "$links" dev &&
        copy_dependencies "$target/lint" "$links/lint" dev &&
        cp -a "$links" "$copy" && mv -T "$copy" "$kept_dependencies" && return
    rm -rf "$copy"
    echo "the compiled dependencies were not kept, so the next run compiles them again"
}
