// Package diskclaim is the local half of a claim on a GFS2 disk. It identifies disks, and lets
// clusterd find out whether the process that took a claim is still running.
//
// The holder of a claim keeps a file in clusterd's run directory locked. The kernel releases the
// lock when the process exits, so the record stays correct whichever process is killed.
package diskclaim

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

func directory(runDir string) string { return filepath.Join(runDir, "claims") }

// Holder is a process's handle for its claim.
type Holder struct {
	ID string // ID is random.

	runDir string
	file   *os.File
}

// Hold registers the calling process as the holder of a new claim. The caller must do that before
// it requests the claim, because clusterd releases a claim that has no holder.
func Hold(runDir string) (*Holder, error) {
	dir := directory(runDir)
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	// The file gets its name only when it is locked, so that it never looks abandoned.
	id := rand.Text()
	f, err := durable.CreateVia(filepath.Join(dir, ".new-"+id), filepath.Join(dir, id), func(f *os.File) error {
		return filelock.Range{}.Try(f, filelock.Exclusive)
	})
	if err != nil {
		return nil, fmt.Errorf("register the claim in %s: %w", dir, err)
	}
	return &Holder{ID: id, runDir: runDir, file: f}, nil
}

// Begin records that the holder is about to write. List returns the description.
func (h *Holder) Begin(description any) error { return json.NewEncoder(h.file).Encode(description) }

// Close unregisters the holder, which must have no I/O left.
func (h *Holder) Close() error { return errors.Join(Remove(h.runDir, h.ID), h.file.Close()) }

// Abandon unregisters a holder whose writes may still be cached, as its death would.
func (h *Holder) Abandon() error { return h.file.Close() }

// Entry describes a holder that has not closed its claim.
type Entry[T any] struct {
	Running bool
	Begun   *T // Begun is the argument of Begin, or nil.
}

// List returns the registered holders by ID.
func List[T any](runDir string) (map[string]Entry[T], error) {
	files, err := os.ReadDir(directory(runDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	out := map[string]Entry[T]{}
	for _, f := range files {
		if strings.HasPrefix(f.Name(), ".") {
			continue
		}
		switch e, err := read[T](filepath.Join(directory(runDir), f.Name())); {
		case err == nil:
			out[f.Name()] = e
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	return out, nil
}

func read[T any](path string) (e Entry[T], err error) {
	f, err := os.Open(path)
	if err != nil {
		return e, err
	}
	defer f.Close()
	e.Running, err = filelock.Range{}.Conflicts(f, filelock.Shared)
	if err != nil {
		return e, fmt.Errorf("read the lock of %s: %w", path, err)
	}
	b, err := io.ReadAll(f)
	if begun := new(T); json.Unmarshal(b, begun) == nil { // the holder writes to the disk only after a complete Begin
		e.Begun = begun
	}
	return e, err
}

// Remove deletes the record of a holder.
func Remove(runDir, id string) error {
	if err := os.Remove(filepath.Join(directory(runDir), id)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
