package e2e

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// writeRecord writes the description of an archive as JSON.
func writeRecord(t *testing.T, name string, v any) {
	t.Helper()
	b, err := json.MarshalIndent(v, "", "  ")
	if err == nil {
		err = os.WriteFile(name, append(b, '\n'), 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// refuseToReplace fails the test if the archive exists.
func refuseToReplace(t *testing.T, name string) {
	t.Helper()
	if _, err := os.Stat(name); err == nil {
		t.Fatalf("%s already exists, and the data of a release is never regenerated", name)
	}
}

// pack archives the given subdirectories of root.
func pack(name, root string, dirs ...string) (err error) {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	z, err := gzip.NewWriterLevel(f, gzip.BestCompression)
	if err != nil {
		return err
	}
	w := tar.NewWriter(z)
	defer func() { err = errors.Join(err, w.Close(), z.Close(), f.Close()) }()
	for _, dir := range dirs {
		err := filepath.WalkDir(filepath.Join(root, dir), func(path string, e fs.DirEntry, err error) error {
			if err != nil || !e.Type().IsRegular() {
				return err
			}
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			rel, err := filepath.Rel(root, path)
			if err != nil {
				return err
			}
			if err := w.WriteHeader(&tar.Header{Name: rel, Mode: 0o600, Size: int64(len(b))}); err != nil {
				return err
			}
			_, err = w.Write(b)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// unpack extracts an archive of pack into root.
func unpack(t *testing.T, name, root string) {
	t.Helper()
	f, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(r)
		path := filepath.Join(root, h.Name)
		if err == nil {
			err = os.MkdirAll(filepath.Dir(path), 0o700)
		}
		if err == nil {
			err = os.WriteFile(path, b, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// packSparse is like pack, but keeps the holes of files, which package tar cannot do.
func packSparse(t *testing.T, name, root string, dirs ...string) {
	t.Helper()
	runTar(t, append([]string{"--create", "--sparse", "--use-compress-program=gzip -9", "--sort=name", "--owner=0",
		"--group=0", "--numeric-owner", "--file", name, "--directory", root}, dirs...)...)
}

// unpackSparse extracts an archive of packSparse into root.
func unpackSparse(t *testing.T, name, root string) {
	t.Helper()
	// The result that "go test" caches depends only on the files that the test process has used.
	if _, err := os.Stat(name); err != nil {
		t.Fatal(err)
	}
	runTar(t, "--extract", "--gzip", "--no-same-owner", "--touch", "--file", name, "--directory", root)
}

func runTar(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), "tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar %v: %v\n%s", args, err, out)
	}
}
