"""Runs the Go client's tests, and follows docs/go.md in fresh modules: both installations and all programs."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from support.dev import dev
from support.manual import BINARIES, ROOT, blocks

CLIENT = ROOT / "client/go"
HOST = "trefoil.example"
COMMAND_S_MAX = 900
ENVIRONMENT = {
    **os.environ,
    "AWS_EC2_METADATA_DISABLED": "true",
    # Go keeps an index of each module version's files, but the client changes while its version stays.
    "GODEBUG": "goindex=0",
    "GOFLAGS": "-buildvcs=false",
    "PATH": f"{BINARIES.absolute()}{os.pathsep}{os.environ['PATH']}",
    "TREFOILD": "",
}

# Follows the manual's `relay`. The application deletes each message at once, and the relay is off meanwhile.
OUTBOX_TEST = """
func TestOutbox(t *testing.T) {
    db := trefoiltest.Start(t, trefoiltest.Options{Schema: []string{"schema.cql", "outbox.cql"}}).Connect(t)
    published := map[string]bool{}
    var saved []byte
    follow := func(isDone func() bool) {
        ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
        defer cancel()
        publish := func(body string) error { published[body] = true; return nil }
        err := relay(ctx, db, saved, publish, func(cursor []byte) {
            if saved = cursor; isDone() {
                cancel()
            }
        })
        if !isDone() {
            t.Fatalf("%d of 100 messages: %v", len(published), err)
        }
    }

    follow(func() bool { return saved != nil })
    for id := range 100 {
        _, inserted := db.Exec(t.Context(), "INSERT INTO app.outbox (id, body) VALUES (?, ?)", id, fmt.Sprint(id))
        _, deleted := db.Exec(t.Context(), "DELETE FROM app.outbox WHERE id = ?", id)
        if inserted != nil || deleted != nil {
            t.Fatal(inserted, deleted)
        }
    }
    follow(func() bool { return len(published) == 100 })
}
"""


def run(script: str, directory: Path, **variables: str) -> str:
    command = ["bash", "-ec", script]
    variables = ENVIRONMENT | variables
    done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True, timeout=COMMAND_S_MAX)
    assert done.returncode == 0, f"{script} failed:\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def check_generated_code(directory: Path) -> None:
    def sources(module: Path) -> dict[str, str]:
        """The plugins are pinned, but protoc is not."""
        return {path.name: re.sub(r"\bprotoc +v.*", "", path.read_text()) for path in module.glob("pb/*.pb.go")}

    run('"$SCRIPT" "$OUTPUT"', Path.cwd(), SCRIPT=str(CLIENT / "generate.sh"), OUTPUT=str(directory))
    assert sources(directory) == sources(CLIENT), "client/go/pb is out of date; run client/go/generate.sh"


def forget_client(cache: Path) -> None:
    """Removes the client from the module cache, which is shared so that gRPC is compiled only once."""
    notes = [note for note in cache.glob("cache/vcs/*.info") if f"//{HOST}/" in note.read_text()]
    for path in [cache / HOST, cache / "cache/download" / HOST, *(note.with_suffix("") for note in notes)]:
        if path.exists():
            run("chmod -R u+w .", path)
            shutil.rmtree(path)
    for note in notes:
        note.unlink()


def git_checkout(directory: Path) -> Path:
    """A repository with the client of the working tree. Its fixed date keeps the version, and so the build cache."""
    shutil.copytree(CLIENT, directory / "client/go")
    commit = "git -c user.name=test -c user.email=test@example.com commit -m client"
    dates = dict.fromkeys(["GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"], "2025-01-01T00:00:00Z")
    run(f"git init; git add .; {commit}", directory, GIT_CONFIG_GLOBAL=os.devnull, **dates)
    return directory


def install(commands: str, module: Path, checkout: Path, cache: Path, endpoint: str) -> None:
    """Without any network: dependencies come from the module cache, and git may only read files."""
    [program] = blocks("go.md", "Write and read", "go")
    assert "127.0.0.1:9440" in program
    module.mkdir()
    (module / "main.go").write_text(program.replace("127.0.0.1:9440", endpoint))

    forget_client(cache)
    output = run(
        f"go mod init example.com/app\n{commands}\ngo run .",
        module,
        TREFOIL=str(checkout),
        GOPROXY=(cache / "cache/download").as_uri(),
        GOSUMDB="off",
        GIT_ALLOW_PROTOCOL="file",
        # Otherwise Go reads that restriction too, and never gives git the https URL to rewrite.
        GOINSECURE=HOST,
        GIT_CONFIG_GLOBAL=str(module / "gitconfig"),
    )
    assert output == "Ada [admin]", output


def write_outbox_test(module: Path) -> None:
    [relay] = blocks("go.md", "Relay an outbox", "go")
    ours = [f"{HOST}/trefoil.git/client/go/{name}" for name in ("trefoil", "trefoiltest")]
    imports = "".join(f'import "{path}"\n' for path in ["context", "fmt", "log", "testing", "time", *ours])
    (module / "outbox_test.go").write_text(f"package main\n{imports}{relay}{OUTBOX_TEST}")
    (module / "outbox.cql").write_text(*blocks("go.md", "Relay an outbox", "sql"))


def follow_manual(directory: Path, cache: Path) -> None:
    from_git, from_package = blocks("go.md", "Install", "sh")
    schema = directory / "schema.cql"
    schema.write_text(*blocks("go.md", "Write and read", "sql"))
    module = directory / "from-package"

    with dev("--zones", "1", "--schema", str(schema)) as cluster:
        endpoint = cluster.nodes[1]["grpc"]
        install(from_git, directory / "from-git", git_checkout(directory / "checkout"), cache, endpoint)
        install(from_package, module, ROOT, cache, endpoint)

    shutil.copy(schema, module)
    (module / "main_test.go").write_text(*blocks("go.md", "Test your application", "go"))
    write_outbox_test(module)
    assert run("go test -v -vet=off -timeout=5m", module, GOPROXY="off").count("--- PASS") == 2


def main() -> None:
    for module in (CLIENT, ROOT / "tests/clients/go"):
        run("go mod download; go test -vet=off -count=1 -timeout=5m ./...", module)

    cache = Path(run("go env GOMODCACHE", CLIENT))
    with tempfile.TemporaryDirectory() as directory:
        check_generated_code(Path(directory))
        try:
            follow_manual(Path(directory), cache)
        finally:
            forget_client(cache)

    print(json.dumps({"client": "go", "checks": "passed"}))


if __name__ == "__main__":
    main()
