"""Compiles the snippets of docs/rust.md as one program, with the dependencies that the page names."""

import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from support.manual import ROOT, TARGET

# What a snippet takes from the earlier ones, or from its reader.
CONTEXT = """
async fn snippet_NUMBER(client: Client, password: &str) -> Result<(), Box<dyn std::error::Error>> {
BODY
Ok(())
}
"""
IMPORTS = "use trefoil_client::{BatchKind, SerialConsistency, Tls};\n"
USER = "fn any<T>() -> T { unimplemented!() }\nlet user: User = any();\n"


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.MULTILINE | re.DOTALL)


def program(page: str) -> str:
    main, *snippets = blocks(page, "rust")
    assert "fn main" in main and snippets

    functions = []
    for number, snippet in enumerate(snippets):
        body = USER + snippet if "struct User " in snippet else snippet
        functions.append(CONTEXT.replace("NUMBER", str(number)).replace("BODY", body))
    return "#![allow(unused)]\n" + IMPORTS + main + "".join(functions)


def manifest(page: str) -> str:
    dependencies = "".join(blocks(page, "toml")).replace("../trefoil/client", str(ROOT / "client"))
    return f'[package]\nname = "manual"\nedition = "2024"\n\n[workspace]\n\n{dependencies}'


def main() -> None:
    page = (ROOT / "docs/rust.md").read_text()
    with tempfile.TemporaryDirectory() as directory:
        crate = Path(directory)
        (crate / "src").mkdir()
        (crate / "src/main.rs").write_text(program(page))
        (crate / "Cargo.toml").write_text(manifest(page))
        # Shared dependencies keep the versions that Trefoil is tested with.
        shutil.copy(ROOT / "Cargo.lock", crate)

        options = ["--manifest-path", crate / "Cargo.toml", "--target-dir", TARGET.absolute() / "ci/rust-manual"]
        subprocess.run(["cargo", "check", *options], check=True, cwd=ROOT)


if __name__ == "__main__":
    main()
