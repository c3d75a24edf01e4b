package failover

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// TestReplicaWithoutSpace (F23) fills the disk under a replica. The other replicas continue without
// it, even if it was the primary. If all disks are full, the client gets an error and no written
// data is lost. Once space is freed, every replica recovers automatically.
func TestReplicaWithoutSpace(t *testing.T) {
	r := newStoppedRig(t, 3, 3)
	for _, n := range r.Nodes {
		testproc.SmallFS(t, volumeDir(n), "24m")
	}
	r.begin()
	for b := range r.led.Blocks() { // allocate the ledger's blocks in advance
		if !r.led.Write(b, make([]byte, ledger.Unit), false) {
			t.Fatal(r.led.Verdict())
		}
	}
	other := r.open("other", 1)
	at := int64(volumeSize / 2)
	write := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
		defer cancel()
		p := make([]byte, 64<<10)
		for i := range p {
			p[i] = byte(at >> 16)
		}
		at += int64(len(p))
		return other.WriteAt(ctx, p, at-int64(len(p)), 0)
	}
	var filled []string
	fill := func(node string) {
		t.Helper()
		f := filepath.Join(volumeDir(r.Node(node)), "ballast")
		if err := testproc.Fill(f); err != nil {
			t.Fatal(err)
		}
		filled = append(filled, f)
	}
	room := func(what string, began time.Time) {
		t.Helper()
		for _, f := range filled {
			if err := os.Remove(f); err != nil {
				t.Fatal(err)
			}
		}
		filled = nil
		r.settle()
		t.Logf("%s: recovered after %v", what, time.Since(began).Round(10*time.Millisecond))
	}

	victims := []string{"a secondary", "the primary"}
	if !testproc.Selected(t, testproc.Soak) {
		victims = victims[1:]
	}
	for _, what := range victims {
		r.led.Load(4, 2, 2*time.Millisecond)
		p, began := r.primary(), time.Now()
		full := p
		if what == "a secondary" {
			full = r.others(p)[0]
		}
		fill(full.Name)
		if err := write(); err != nil {
			t.Fatalf("%s is full, two others are not: %v", what, err)
		}
		if v := r.inSync(2, 60*time.Second); v.Primary == full.Name {
			t.Errorf("%s serves, and its disk is full", full.Name)
		}
		r.awaitSteadyIO(60 * time.Second)
		room(what, began)
	}

	r.led.Load(4, 2, 2*time.Millisecond)
	began := time.Now()
	for _, n := range r.Nodes {
		fill(n.Name)
	}
	if err := write(); !errors.Is(err, block.ErrNoSpace) {
		t.Errorf("every disk is full, and a write says: %v", err)
	}
	t.Logf("every disk is full: the client is told after %v", time.Since(began).Round(10*time.Millisecond))
	r.awaitSteadyIO(60 * time.Second)
	room("all", began)
	if err := write(); err != nil {
		t.Errorf("after space was freed: %v", err)
	}
}
