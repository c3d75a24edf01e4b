package storage

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// encryptedStore creates an encrypted replica with checksums.
func encryptedStore(t *testing.T) (*worker, *fsmstorage.Volume, block.Device) {
	t.Helper()
	w, v := testWorker(t), record(theID, fsmstorage.Creating, 1<<20)
	v.Encrypted, v.Integrity = true, true
	if _, err := openStore(t.Context(), w, v); !errors.Is(err, errMastersPending) {
		t.Fatalf("open without a master key: %v", err)
	}
	w.keys.masters.Store(&[]seal.Key{make(seal.Key, seal.KeySize)})
	d, err := openStore(t.Context(), w, v)
	if err != nil {
		t.Fatal(err)
	}
	return w, v, d
}

func TestEncryptedStack(t *testing.T) {
	w, v, d := encryptedStore(t)
	ctx, data := t.Context(), bytes.Repeat([]byte("secret!\n"), 1024)
	if got, want := engineOf(d), engineOf(fileOf(d)); got != want {
		t.Errorf("the engine is %s, but the file's engine is %s", got, want)
	}
	err := errors.Join(d.(block.Resizer).Resize(2<<20), d.WriteAt(ctx, data, 1<<20, 0),
		d.(block.AtomicWriter).WriteAtomic(ctx, data, 1<<20), d.Unmap(ctx, 1<<20+512, 512), d.Close())
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{w.files().storePath(theID), w.files().journalPath(theID)} {
		if b, err := os.ReadFile(path); err != nil || bytes.Contains(b, data[:8]) || len(bytes.Trim(b, "\x00")) == 0 {
			t.Errorf("%s does not contain ciphertext: %v", path, err)
		}
	}
	v.State, v.Config.Size = fsmstorage.Ready, 2<<20
	if d, err = openStore(ctx, w, v); err != nil {
		t.Fatal(err)
	}
	clear(data[512:1024])
	got := make([]byte, len(data))
	if err := d.ReadAt(ctx, got, 1<<20); err != nil || !bytes.Equal(got, data) {
		t.Errorf("wrong data after reopening: %v", err)
	}
	if runs, err := d.Extents(ctx, 0, 1<<20); err != nil || len(runs) != 1 || runs[0].Mapped {
		t.Errorf("the unwritten range is not a hole: %v, %v", runs, err)
	}
	err = errors.Join(d.Close(), w.stack().erase(theID))
	if left, _ := os.ReadDir(w.cfg.VolumeDir()); err != nil || len(left) > 0 {
		t.Errorf("the erase left %v: %v", left, err)
	}
}

func TestMissingKeyIsNeverRecreated(t *testing.T) {
	w, v, d := encryptedStore(t)
	if err := errors.Join(d.Close(), os.Remove(w.files().keyFile(theID).Path())); err != nil {
		t.Fatal(err)
	}
	for _, v.State = range []fsmstorage.VolumeState{fsmstorage.Creating, fsmstorage.Ready} {
		if _, err := openStore(t.Context(), w, v); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("open in state %s: %v", v.State, err)
		}
	}
	v.Encrypted = false
	if _, err := openStore(t.Context(), w, v); err == nil {
		t.Error("the ciphertext was opened as a plain volume")
	}
}

// A power cut has interrupted an erasure, and a forced quorum has lost the order that would repeat it.
func TestWipedKeyIsReplacedOnlyWithoutData(t *testing.T) {
	w, v, d := encryptedStore(t)
	if err := errors.Join(d.Close(), os.WriteFile(w.files().keyFile(theID).Path(), make([]byte, 8192), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := openStore(t.Context(), w, v); !errors.Is(err, volumekey.ErrDamaged) {
		t.Fatalf("open with a data file: %v", err)
	}
	for _, path := range w.files().layerFiles(theID) {
		if err := os.RemoveAll(path); err != nil {
			t.Fatal(err)
		}
	}
	d, err := openStore(t.Context(), w, v)
	if err != nil {
		t.Fatalf("create a new replica: %v", err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}
