package crypt

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
)

// TestWritesAfterAFailedEraseSurviveARestart fails each slot write of a key replacement, with and
// without the write reaching the file. Whichever key the next Open loads, it must decrypt every
// write that the device has acknowledged since.
func TestWritesAfterAFailedEraseSurviveARestart(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		failing []int // slot writes that report an error, counted from 1
		applied []int // failing writes that reach the file nevertheless
		refused bool  // the device cannot know its key, and must refuse writes
	}{
		{name: "new key is not written", failing: []int{1}},
		{name: "new key is not synced", failing: []int{1}, applied: []int{1}},
		{name: "old key is not wiped", failing: []int{2}},
		{name: "wipe of the old key is not synced", failing: []int{2}, applied: []int{2}},
		{name: "new key is neither synced nor wiped", failing: []int{1, 2}, applied: []int{1}, refused: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			ctx, keys, inner := t.Context(), keyFile(t), store(t)
			d, err := Open(inner, keys)
			if err != nil {
				t.Fatal(err)
			}
			defer d.Close()

			injected, n := errors.New("injected I/O error"), 0
			keys.slots.put = func(h *os.File, slot int, seq uint64, key []byte) error {
				if n++; !slices.Contains(c.failing, n) {
					return put(h, slot, seq, key)
				}
				if slices.Contains(c.applied, n) {
					return errors.Join(injected, put(h, slot, seq, key))
				}
				return injected
			}
			if err := d.CryptoErase(ctx); !errors.Is(err, injected) {
				t.Fatalf("erase returned %v, want the injected error", err)
			}

			data := bytes.Repeat([]byte{7}, 512)
			if c.refused {
				if err := d.WriteAt(ctx, data, 0, block.FUA); err == nil {
					t.Fatal("a write was acknowledged although the stored key is unknown")
				}
				if err := d.CryptoErase(ctx); err != nil {
					t.Fatal("second erase:", err)
				}
			}
			if err := d.WriteAt(ctx, data, 0, block.FUA); err != nil {
				t.Fatal(err)
			}
			restarted, err := Open(inner, KeyFile(keys.path))
			if err != nil {
				t.Fatal(err)
			}
			got := make([]byte, len(data))
			if err := restarted.ReadAt(ctx, got, 0); err != nil || !bytes.Equal(got, data) {
				t.Errorf("an acknowledged write is unreadable after a restart (error %v)", err)
			}
		})
	}
}

// TestLoadKeepsThePreviousKeyUntilTheNewOneIsDurable checks a key file in which the new key is
// readable although its sync has failed. Wiping the previous key then could leave no key on disk.
func TestLoadKeepsThePreviousKeyUntilTheNewOneIsDurable(t *testing.T) {
	t.Parallel()
	keys := keyFile(t)
	wiped := false
	keys.slots.put = func(h *os.File, slot int, seq uint64, key []byte) error {
		if key == nil {
			wiped = true
			return errors.New("the wipe failed")
		}
		return errors.Join(put(h, slot, seq, key), errors.New("the sync failed"))
	}
	if err := keys.Replace(bytes.Repeat([]byte{1}, 64)); !errors.Is(err, ErrKeyUnknown) {
		t.Fatalf("Replace returned %v", err)
	}
	wiped = false
	if _, err := keys.Load(); err == nil || wiped {
		t.Errorf("Load returned %v; it tried to wipe the previous key: %v", err, wiped)
	}
}
