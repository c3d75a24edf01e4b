package connlimit

import (
	"net/netip"
	"testing"
)

func TestCrowd(t *testing.T) {
	t.Parallel()
	a, b := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	var w Set[int]
	if _, n := w.Largest(); n != 0 || w.Oldest(a) != 0 {
		t.Error("an empty set has a connection")
	}
	w.Add(1, a)
	w.Add(2, b)
	if from, n := w.Largest(); from != a || n != 1 {
		t.Errorf("%v has %d", from, n)
	}
	w.Add(3, b)
	if from, n := w.Largest(); from != b || n != 2 || w.Oldest(b) != 2 {
		t.Errorf("%v has %d, the oldest is %d", from, n, w.Oldest(b))
	}
	w.Remove(2)
	w.Remove(2)
	if w.Len() != 2 || w.Of(b) != 1 || w.Oldest(b) != 3 {
		t.Errorf("%d left, %d of b", w.Len(), w.Of(b))
	}
}

func TestSource(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"192.0.2.1":           "192.0.2.1",
		"::ffff:192.0.2.1":    "192.0.2.1",
		"2001:db8:1:2:3::4":   "2001:db8:1:2::",
		"fe80::1:2:3:4%eth0":  "fe80::",
		"2001:db8:1:2:ffff::": "2001:db8:1:2::",
	} {
		if got := Source(netip.MustParseAddr(in)).String(); got != want {
			t.Errorf("%s: %s, want %s", in, got, want)
		}
	}
}
