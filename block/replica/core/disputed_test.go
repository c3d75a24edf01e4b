package core_test

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// Replica c differs from the two others, and an operator chooses a replica before any comparison.
func TestChoiceAloneOverwritesNothing(t *testing.T) {
	for _, c := range []struct {
		format    uint32
		chosen    string
		want      string // the first byte of each replica
		differing int64
	}{{4, "c", "xxy", core.SumSize}, {4, "b", "xxx", 0}, {3, "c", "yyy", 0}} {
		l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
		l.useFormat(c.format)
		l.write(0, 'x')
		l.node("c").data[0] = 'y'
		a := l.node("a")
		a.m.KeepDisputed(true)
		a.m.Compare(c.chosen)
		l.good(l.submit(a, core.Op{Kind: core.Verify, Len: 2 * core.SumSize}))
		got := string([]byte{a.data[0], l.node("b").data[0], l.node("c").data[0]})
		if got != c.want || a.m.Differing() != c.differing {
			t.Errorf("%+v: the replicas have %s, and %d bytes differ", c, got, a.m.Differing())
		}
	}
}
