package target

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/blockhouse-san/blockhouse/iscsi"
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
