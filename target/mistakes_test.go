package target

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

func TestRivals(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		hosts   []byte // the last byte of the address of each login
		ownISID bool
		want    string
	}{
		"two clones":          {hosts: []byte{2, 1, 2, 1, 2}, want: "[127.0.0.1 127.0.0.2]"},
		"three clones":        {hosts: []byte{1, 2, 3, 1, 2, 3, 3}, want: "[127.0.0.1 127.0.0.2 127.0.0.3]"},
		"reconnects":          {hosts: []byte{1, 1, 1, 1, 1, 1}, want: "[]"},
		"moves":               {hosts: []byte{1, 2, 3, 4, 5, 6}, want: "[]"},
		"moves and goes back": {hosts: []byte{1, 2, 2, 1, 1, 1}, want: "[]"},
		"two interfaces":      {hosts: []byte{1, 2, 1, 2, 1, 2, 1, 2}, ownISID: true, want: "[]"},
	} {
		b := newBench(t, Options{}, lunOf(t, 0))
		for _, host := range c.hosts {
			var o loginOpt
			if c.ownISID {
				o.isid = iscsi.ISID{0x80, 0, 0, 0, 0, host}
			}
			if st := dialFrom(t, fmt.Sprint("127.0.0.", host), b.addr()).tryLogin(o); st != iscsi.StatusSuccess {
				t.Fatalf("%s: %v", name, st)
			}
		}
		sessions := b.srv.Sessions()
		if got := fmt.Sprint(sessions[len(sessions)-1].Rivals); got != c.want {
			t.Errorf("%s: the rivals are %s, want %s", name, got, c.want)
		}
	}
}

func TestRivalryIsBoundedAndExpires(t *testing.T) {
	t.Parallel()
	address := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}) }
	const late = int64(mistakeMemory) + 1
	var crowd, rare rivalry
	for i := range 1000 {
		crowd = crowd.replaced(address(i), address(i+1), 0)
		rare = rare.replaced(address(i%2), address(1-i%2), int64(i)*late)
	}
	if got := crowd.rivals(0); len(got) != maxRivals {
		t.Errorf("many addresses: %v", got)
	}
	if got := crowd.rivals(late); got != nil {
		t.Errorf("long after the last replacement: %v", got)
	}
	if got := rare.rivals(rare.last); got != nil {
		t.Errorf("rare moves: %v", got)
	}
}

// ageStandbyIO moves the recorded I/O of every session into the past.
func (b *bench) ageStandbyIO(d time.Duration) {
	for _, s := range b.srv.list() {
		s.mu.Lock()
		for _, c := range s.stats.io {
			c.standby.first -= int64(d)
			c.standby.last -= int64(d)
			if c.standby.failed != 0 {
				c.standby.failed -= int64(d)
			}
		}
		s.mu.Unlock()
	}
}

func TestStandbyIO(t *testing.T) {
	t.Parallel()
	const blocks = 4 * scanArea / 512
	label, backupLabel, data := scsi.Read(0, 1), scsi.Read(blocks-1, 1), scsi.Read(blocks/2, 1)
	check := scsi.TestUnitReady()
	disk, err := mem.New(blocks*512, 512)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		burst            []scsi.CDB
		times            int
		pause            time.Duration // after each burst
		repeated, failed bool
	}{
		"partition scan":           {burst: slices.Repeat([]scsi.CDB{label, backupLabel}, 10), times: 3, pause: time.Minute},
		"hourly scans":             {burst: []scsi.CDB{label}, times: 10, pause: time.Hour},
		"scans with multipath":     {burst: []scsi.CDB{check, label}, times: 10, pause: 10 * time.Second},
		"failover with multipath":  {burst: []scsi.CDB{data, data, check}, times: 1, pause: time.Minute},
		"failover in progress":     {burst: []scsi.CDB{data}, times: 1},
		"reads without multipath":  {burst: []scsi.CDB{label}, times: 10, pause: 10 * time.Second, repeated: true},
		"failed without multipath": {burst: []scsi.CDB{data}, times: 1, pause: time.Minute, failed: true},
	} {
		gate, l := &countGate{}, lunOn(0, disk)
		l.Gate = gate
		b := newBench(t, Options{}, l)
		host := b.ready(loginOpt{})
		gate.set(ErrStandby, nil)
		for range c.times {
			for _, cdb := range c.burst {
				host.do(0, cdb, nil, 512).want(t, name, scsi.StatusCheckCondition, scsi.NotReady, scsi.ASCStandby)
			}
			b.ageStandbyIO(c.pause)
		}
		if s := b.srv.Sessions()[0]; s.StandbyRepeated != c.repeated || s.StandbyFailed != c.failed {
			t.Errorf("%s: repeated is %v, and failed is %v", name, s.StandbyRepeated, s.StandbyFailed)
		}
		gate.set(nil, nil)
		host.do(0, data, nil, 512).want(t, name, scsi.StatusGood, 0, 0)
		if s := b.srv.Sessions()[0]; s.StandbyRepeated || s.StandbyFailed {
			t.Errorf("%s: the path is still reported after it has become active", name)
		}
	}
}
