package undo

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

// memory is an in-memory device.
type memory struct{ b []byte }

func (m *memory) ReadAt(p []byte, off int64) (int, error)  { return copy(p, m.b[off:]), nil }
func (m *memory) WriteAt(p []byte, off int64) (int, error) { return copy(m.b[off:], p), nil }
func (m *memory) Size() int64                              { return int64(len(m.b)) }
func (m *memory) Flush() error                             { return nil }

// TestRestore truncates the undo file at various points, as a crash would. Restore must return the
// device to its original content, provided that the writes after that point never reached it.
func TestRestore(t *testing.T) {
	t.Parallel()
	rnd := rand.New(rand.NewPCG(1, 1))
	old := make([]byte, 1<<20+512) // ends with a partial page
	for i := range old {
		old[i] = byte(rnd.Uint32())
	}
	dev := &memory{bytes.Clone(old)}
	path := filepath.Join(t.TempDir(), "undo")
	r, err := Record(dev, path)
	if err != nil {
		t.Fatal(err)
	}
	type state struct {
		file int64
		dev  []byte
	}
	states := []state{}
	for range 6 {
		for range 20 {
			p := make([]byte, 1+rnd.IntN(9000))
			off := rnd.Int64N(int64(len(old) - len(p)))
			if _, err := r.WriteAt(p, off); err != nil {
				t.Fatal(err)
			}
		}
		if err := r.Flush(); err != nil {
			t.Fatal(err)
		}
		st, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		states = append(states, state{st.Size(), bytes.Clone(dev.b)})
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if bytes.Equal(dev.b, old) {
		t.Fatal("nothing was written")
	}

	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for i, s := range states {
		to := int64(len(whole))
		if i+1 < len(states) {
			to = states[i+1].file
		}
		for _, cut := range []int64{s.file, (s.file + to) / 2, to} {
			torn := filepath.Join(t.TempDir(), "torn")
			if err := os.WriteFile(torn, whole[:cut], 0o600); err != nil {
				t.Fatal(err)
			}
			d := &memory{bytes.Clone(s.dev)}
			if _, err := Restore(d, torn); err != nil {
				t.Fatalf("flush %d, file of %d bytes: %v", i, cut, err)
			}
			if !bytes.Equal(d.b, old) {
				t.Errorf("flush %d, file of %d bytes: the device is not what it was", i, cut)
			}
		}
	}

	if _, err := Record(dev, path); !errors.Is(err, os.ErrExist) {
		t.Errorf("a file that exists is written over: %v", err)
	}
	if _, err := Restore(&memory{make([]byte, 4096)}, path); !errors.Is(err, ErrDevice) {
		t.Errorf("another device: %v", err)
	}
	whole[states[0].file/2] ^= 1
	bad := filepath.Join(t.TempDir(), "bad")
	if err := os.WriteFile(bad, whole, 0o600); err != nil {
		t.Fatal(err)
	}
	d := &memory{bytes.Clone(dev.b)}
	if _, err := Restore(d, bad); !errors.Is(err, ErrFile) || !bytes.Equal(d.b, dev.b) {
		t.Errorf("a damaged file: %v; written: %v", err, !bytes.Equal(d.b, dev.b))
	}
}
