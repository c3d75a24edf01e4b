package volumekey

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/seal"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func testKey(b byte) seal.Key { return bytes.Repeat([]byte{b}, seal.KeySize) }

func withSecrets(secrets ...seal.Key) Keys {
	return Keys{Masters: []seal.Key{FirstMaster(testKey(9))}, Secrets: secrets}
}

// created returns a new key file, its key and its bytes.
func created(t *testing.T, keys Keys) (File, seal.Key, []byte) {
	t.Helper()
	f := File{t.TempDir(), "v"}
	must(t, f.Create(keys))
	key, err := f.Load(keys)
	must(t, err)
	raw, err := os.ReadFile(f.Path())
	must(t, err)
	return f, key, raw
}

func expectKey(t *testing.T, f File, keys Keys, want seal.Key) {
	t.Helper()
	if got, err := f.Load(keys); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("loaded key %q, want %q: %v", got.ID(), want.ID(), err)
	}
}

func expectError(t *testing.T, f File, keys Keys, want error) {
	t.Helper()
	if _, err := f.Load(keys); !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

// A change of the layout or of a key derivation would make existing volumes unreadable.
func TestStoredFormat(t *testing.T) {
	t.Parallel()
	for volume, keys := range map[string]Keys{"plain": withSecrets(), "secret": withSecrets(testKey(1))} {
		expectKey(t, File{"testdata", volume}, keys, bytes.Repeat([]byte{7}, KeySize))
	}
}

func TestFileNeedsBothKeys(t *testing.T) {
	t.Parallel()
	keys := withSecrets(testKey(1))
	f, key, raw := created(t, keys)
	if bytes.Contains(raw, key[:8]) {
		t.Error("the file contains the key")
	}
	expectError(t, f, withSecrets(), ErrNoSecret)
	expectError(t, f, withSecrets(testKey(2)), ErrNoSecret)
	expectError(t, f, Keys{[]seal.Key{testKey(3)}, keys.Secrets}, ErrNoMaster)
	if err := f.Create(keys); !errors.Is(err, fs.ErrExist) {
		t.Errorf("second creation: %v", err)
	}
	if err := f.Reseal(withSecrets(testKey(2))); !errors.Is(err, ErrNoSecret) {
		t.Errorf("reseal without the previous secret: %v", err)
	}
	expectKey(t, f, Keys{[]seal.Key{testKey(3), keys.Masters[0]}, keys.Secrets}, key)
}

func TestOtherKeyFilesAreRefused(t *testing.T) {
	t.Parallel()
	_, _, raw := created(t, withSecrets())
	f, _, _ := created(t, withSecrets())
	must(t, os.WriteFile(f.Path(), raw, 0o600))
	expectError(t, f, withSecrets(), ErrForeign)
	f.Volume = "w"
	must(t, os.WriteFile(f.Path(), raw, 0o600))
	expectError(t, f, withSecrets(), ErrDamaged)
}

func TestOneIntactSlotIsSufficient(t *testing.T) {
	t.Parallel()
	keys := withSecrets()
	f, key, raw := created(t, keys)
	for at := range checksumAt + 4 {
		for slots := 1; slots <= 3; slots++ {
			damaged := bytes.Clone(raw)
			damaged[at] ^= byte(slots & 1)
			damaged[slotSize+at] ^= byte(slots & 2)
			c, err := f.read(bytes.NewReader(damaged), keys)
			if slots == 3 && !errors.Is(err, ErrDamaged) || slots < 3 && !bytes.Equal(c.key, key) {
				t.Fatalf("byte %d of slots %02b: %v", at, slots, err)
			}
		}
	}
	must(t, errors.Join(os.Truncate(f.Path(), slotSize), os.Remove(f.idPath()), f.Reseal(keys)))
	raw, err := os.ReadFile(f.Path())
	must(t, err)
	clear(raw[:slotSize]) // only the repaired slot is left
	must(t, os.WriteFile(f.Path(), raw, 0o600))
	expectKey(t, f, keys, key)
}

// cutFile loses power at a sync, which destroys all slots that were written since the last sync.
type cutFile struct {
	*bytes.Reader
	data      []byte
	dirty     []int64
	syncsLeft int
}

func (c *cutFile) WriteAt(p []byte, off int64) (int, error) {
	c.dirty = append(c.dirty, off)
	return copy(c.data[off:], p), nil
}

func (c *cutFile) Sync() error {
	if c.syncsLeft--; c.syncsLeft >= 0 {
		c.dirty = nil
		return nil
	}
	for _, off := range c.dirty {
		clear(c.data[off : off+slotSize])
	}
	return io.ErrClosedPipe
}

func TestResealSurvivesTwoPowerCuts(t *testing.T) {
	t.Parallel()
	for _, change := range [][2]seal.Key{{nil, testKey(1)}, {testKey(1), testKey(2)}, {testKey(2), nil}} {
		both := withSecrets(change[1], change[0])
		f, key, raw := created(t, withSecrets(change[0]))
		for cuts := range 16 {
			data := bytes.Clone(raw)
			for _, syncs := range []int{cuts / 4, cuts % 4, 3} {
				err := f.reseal(&cutFile{Reader: bytes.NewReader(data), data: data, syncsLeft: syncs}, both)
				if !errors.Is(err, io.ErrClosedPipe) {
					must(t, err)
				}
			}
			must(t, os.WriteFile(f.Path(), data, 0o600))
			expectKey(t, f, withSecrets(change[1]), key)
			if change[1] != nil {
				expectError(t, f, withSecrets(change[0]), ErrNoSecret)
			}
		}
	}
}

func TestDestroyOverwritesTheKey(t *testing.T) {
	t.Parallel()
	f, _, raw := created(t, withSecrets())
	h, err := os.Open(f.Path())
	must(t, err)
	defer h.Close()
	must(t, errors.Join(f.Destroy(), f.Destroy()))
	if left, err := io.ReadAll(h); err != nil || !bytes.Equal(left, make([]byte, len(raw))) || f.Encrypted() {
		t.Errorf("the key remains: %v", err)
	}
}
