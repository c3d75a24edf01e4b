package storage

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// If a worker restarts before the cluster has recorded its new replica, the replica keeps the data
// copied so far and its checksums.
func TestChecksumsOfAPartlyCreatedReplica(t *testing.T) {
	w, ctx := testWorker(t), t.Context()
	rec := record(uuid.NewString(), fsmstorage.Creating, 8<<20)
	rec.Integrity = true
	want, got := bytes.Repeat([]byte{7}, 64<<10), make([]byte, 64<<10)
	start := func() block.Device {
		t.Helper()
		d, err := openStore(ctx, w, rec)
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	d := start()
	if err := errors.Join(d.WriteAt(ctx, want, 1<<20, 0), d.Close()); err != nil {
		t.Fatal(err)
	}

	d = start()
	if err := d.ReadAt(ctx, got, 1<<20); err != nil || !bytes.Equal(got, want) {
		t.Errorf("after the second start: %v, right: %v", err, bytes.Equal(got, want))
	}
	if n := checksumsOf(d).Stats().Adopted; n != 0 {
		t.Errorf("%d blocks were taken as they are, and had checksums", n)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}

	// This time the checksums are incomplete too.
	if err := os.Truncate(w.files().checksumPath(rec.Config.UUID), 100); err != nil {
		t.Fatal(err)
	}
	d = start()
	if err := d.ReadAt(ctx, got, 1<<20); err != nil || !bytes.Equal(got, want) {
		t.Errorf("after its checksums were lost: %v, right: %v", err, bytes.Equal(got, want))
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}
