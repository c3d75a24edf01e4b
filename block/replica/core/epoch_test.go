package core_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A write that a dropped replica is missing is acknowledged only after every remaining replica has
// promised the new epoch, because each of them must know which replica is missing the write.
func TestNoAckBeforeThePromise(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
	l.hold = func(from, _ string, m *core.Message) bool {
		return from == "c" && m.Type == core.MsgAck || from == "b" && m.Type == core.MsgInstalled
	}
	id := l.submit(l.node("a"), put(0, 1))
	l.cut(l.node("c"))
	if l.rec.InSync("c") {
		t.Fatal("c is still in sync")
	}
	if _, ok := l.ended[id]; ok {
		t.Error("the write is acknowledged, and b has not promised the epoch without c")
	}
	l.hold = nil
	l.flow("b", "a")
	l.good(id)
}

// After a power loss on every replica, the one with the highest epoch serves. The highest commit
// breaks a tie.
func TestBestReplicaAfterPowerLoss(t *testing.T) {
	for _, c := range []struct {
		mine, its core.LSN // Epoch is also that of the configuration
		want      bool
	}{
		{mine: core.LSN{Epoch: 5, N: 1}, its: core.LSN{Epoch: 4, N: 9}, want: true},
		{mine: core.LSN{Epoch: 4, N: 9}, its: core.LSN{Epoch: 5, N: 1}, want: false},
		{mine: core.LSN{Epoch: 5, N: 7}, its: core.LSN{Epoch: 5, N: 6}, want: true},
		{mine: core.LSN{Epoch: 5, N: 6}, its: core.LSN{Epoch: 5, N: 7}, want: false},
		{mine: core.LSN{Epoch: 5, N: 7}, its: core.LSN{Epoch: 5, N: 7}, want: true}, // the first by name
	} {
		t.Run(fmt.Sprint(c.mine, " beside ", c.its), func(t *testing.T) {
			rec := core.Config{UUID: "v", Size: 8 << 20, BlockSize: 4096,
				Epoch: 5, Primary: "a", ISR: []string{"a", "b"}, Lineage: "l"}
			member := func(name string, at core.LSN) *core.Member {
				inst := rec.Clone()
				inst.Epoch = at.Epoch
				return core.New(core.Options{Node: name, Incarnation: name + "2", Boot: "second"},
					core.Durable{Lineage: "l", Promised: at.Epoch, Config: inst, Commit: at, Active: []uint32{0},
						Boot: "first"}, 1e9)
			}
			a, b := member("a", c.mine), member("b", c.its)
			b.Connected("a", "a2", 1e9)
			var hello *core.Message
			for _, s := range b.Ready().Sends {
				hello = &s.Msg
			}
			a.Connected("b", "b2", 1e9)
			a.Configure(rec, 1e9)
			a.Attest(map[string]string{"a": "a2", "b": "b2"}, 1e9)
			if r := a.Ready(); len(r.CAS) > 0 {
				t.Fatal("the replica serves before it knows the state of the other replica")
			}
			a.Receive("b", hello, 1e9)
			if got := len(a.Ready().CAS) > 0; got != c.want {
				t.Errorf("reading continues: %v, want %v", got, c.want)
			}
		})
	}
}

// A replica that granted a lease waits until it has expired even on the slowest allowed clock.
func TestGrantIsWaitedFor(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{TTL: 2 * time.Second}, "a", "b")
	granted := l.now
	l.hold = func(from, _ string, m *core.Message) bool {
		if from == "b" && m.Type == core.MsgGrant {
			granted = l.now
		}
		return false
	}
	l.pass(time.Second)
	l.apart = l.node("a") // still alive, but unreachable
	l.cut(l.apart)
	for range 200 {
		if l.rec.Primary == "b" {
			break
		}
		l.pass(50 * time.Millisecond)
	}
	if l.rec.Primary != "b" {
		t.Fatal("b does not ask for the volume")
	}
	if d, want := l.now.Sub(granted), 2300*time.Millisecond; d < want {
		t.Errorf("b asks for the volume %v after it granted a lease of 2 s, want at least %v", d, want)
	}
}

// If no replica has space for a write, the write fails and no replica is dropped.
func TestNoReplicaHasSpace(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	l.fails = func(_ *node, act *core.Action) error {
		if act.Persist == nil && act.Kind == core.Write {
			return fmt.Errorf("write: %w", core.ErrNoSpace)
		}
		return nil
	}
	id := l.submit(l.node("a"), put(0, 1))
	l.pass(time.Second)
	if err, ok := l.ended[id]; !ok || !errors.Is(err, core.ErrNoSpace) {
		t.Errorf("answered %v, error %v; want no space", ok, err)
	}
	l.fails = nil
	l.write(0, 2)
	l.equal()
	if l.rec.Epoch != 2 {
		t.Errorf("the record has changed: %+v", l.rec)
	}
}
