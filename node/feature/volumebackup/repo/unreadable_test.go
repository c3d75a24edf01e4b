package repo

import (
	"bytes"
	"errors"
	"slices"
	"syscall"
	"testing"
)

// badSectors returns a hook that fails each read of the given objects until they are written again.
func badSectors(names ...string) func(operation, name string) error {
	return func(operation, name string) error {
		switch i := slices.Index(names, name); {
		case i >= 0 && operation == "get":
			return syscall.EIO
		case i >= 0 && operation == "put":
			names[i] = ""
		}
		return nil
	}
}

func TestUnreadableHeaderIsReplacedByItsCopy(t *testing.T) {
	ctx, f := t.Context(), newFixture(t, 4096, "")
	for _, name := range headerNames {
		r := f.withHook(badSectors(name))
		if _, created, err := Init(ctx, r.store, ""); err != nil || created {
			t.Fatalf("%s: created %v, %v", name, created, err)
		}
		if check := r.RepairHeader(ctx); check == nil || check.Repaired != name {
			t.Errorf("%s: the repair gives %+v", name, check)
		}
	}
	// The only copy may still be intact, so nothing may replace it.
	f.replace(headerNames[1], nil)
	r := f.withHook(badSectors(headerName))
	if _, created, err := Init(ctx, r.store, ""); !errors.Is(err, syscall.EIO) || created || r.RepairHeader(ctx) != nil {
		t.Errorf("without a readable copy: created %v, %v", created, err)
	}
}

func TestUnreadableManifestIsDamageUnlessTheStoreIsDown(t *testing.T) {
	ctx, f := t.Context(), newFixture(t, 8192, "")
	f.change(0, 8192)
	full := f.backUp("").ID
	f.change(0, 4096)
	id := f.backUp(full).ID

	outage := f.withHook(badSectors(manifestName(full), headerNames[0], headerNames[1]))
	if _, err := outage.Manifest(ctx, full); !errors.Is(err, syscall.EIO) || errors.As(err, new(*Damage)) {
		t.Errorf("during an outage: got %v", err)
	}

	f.store = hookedStore{f.store, badSectors(manifestName(full))}
	c, err := f.List(ctx, "")
	if e := c.Find(full); err != nil || e == nil || !e.MayReturn() {
		t.Fatalf("the catalog is %+v, %v", c, err)
	}
	chain, err := f.RestorableChain(ctx, id)
	must(t, err)
	dst := expect(f.volume.data)
	if must(t, f.Restore(ctx, chain, dst, 0)); !bytes.Equal(dst.durable, f.volume.data) {
		t.Error("the backup restores to other data")
	}
	must(t, f.RemoveUnread(ctx, []string{id, full}, false, nil))
}
