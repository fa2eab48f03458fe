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
    cp -a "$kept_dependencies" "$target"
    step "the compiled dependencies are restored"
}

keep_dependencies() {
    local copy=$kept_dependencies.$$
    $is_target_new && [ ! -d "$kept_dependencies" ] || return 0
    rm -rf "$cache"/dependencies-*
    mkdir -p "$copy"
    (cd "$target" && cp -a --parents debug release lint/debug "$copy")
    cargo clean --quiet --workspace --target-dir "$copy"
    cargo clean --quiet --workspace --target-dir "$copy" --release
    cargo clean --quiet --workspace --target-dir "$copy/lint"
    mv -T "$copy" "$kept_dependencies"
}
