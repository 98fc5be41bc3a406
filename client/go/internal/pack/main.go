// Pack writes the module in the working directory to a directory that GOPROXY can name.
package main

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"regexp"
)

const module = "trefoil.example/trefoil.git/client/go"

var validVersion = regexp.MustCompile(`^v[01](\.(0|[1-9]\d*)){2}(-[0-9a-z.]+)?$`)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 3 || !validVersion.MatchString(os.Args[1]) || !filepath.IsAbs(os.Args[2]) {
		log.Fatal("usage: go -C client/go run ./internal/pack v0.2.0 /ABSOLUTE/DIRECTORY")
	}
	version := os.Args[1]
	manifest, err := os.ReadFile("go.mod")
	check(err)

	files := map[string][]byte{
		".info": fmt.Appendf(nil, `{"Version":%q}`, version),
		".mod":  manifest,
		".zip":  archive(module + "@" + version + "/"),
	}
	directory := filepath.Join(os.Args[2], module, "@v")
	check(os.MkdirAll(directory, 0o755))
	for extension, content := range files {
		check(os.WriteFile(filepath.Join(directory, version+extension), content, 0o644))
	}
}

func archive(prefix string) []byte {
	var out bytes.Buffer
	writer := zip.NewWriter(&out)
	check(fs.WalkDir(os.DirFS("."), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}

		content, err := os.ReadFile(path)
		check(err)
		file, err := writer.Create(prefix + path)
		check(err)
		_, err = file.Write(content)
		return err
	}))
	check(writer.Close())
	return out.Bytes()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
