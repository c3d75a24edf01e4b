package storage

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// TestResizeCanBeWithdrawn checks that a size that is not yet committed is only a request, and that
// the last request wins. Older versions accept neither a smaller request nor the growth of a
// user-specified backing store, so no node accepts them while older versions may be members.
func TestResizeCanBeWithdrawn(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name   string
		format uint32
		store  string
		sizes  []int64 // requested in this order
		want   int64   // the resulting Config.Want
		err    error   // of the last request
	}{
		{"larger", 1, "", []int64{2 * mib}, 2 * mib, nil},
		{"larger still", 1, "", []int64{2 * mib, 4 * mib}, 4 * mib, nil},
		{"smaller, and older nodes", 1, "", []int64{160 * mib, 2 * mib}, 160 * mib, fsm.ErrRefused},
		{"smaller", 2, "", []int64{160 * mib, 2 * mib}, 2 * mib, nil},
		{"as it is", 2, "", []int64{160 * mib, mib}, 0, nil},
		{"less than it has", 2, "", []int64{160 * mib, mib / 2}, 160 * mib, fsm.ErrRefused},
		{"a user's store, and older nodes", 1, "file:/srv/a.img", []int64{2 * mib}, 0, fsm.ErrRefused},
		{"a user's store", 2, "file:/srv/a.img", []int64{2 * mib}, 2 * mib, nil},
	} {
		l := newLab(t)
		l.members = members{c.format}
		l.vol().Store = c.store
		var err error
		for _, s := range c.sizes {
			err = l.do(VolumeResize{UUID: volID, Size: s})
		}
		if v := l.vol(); v.Config.Want != c.want || v.Config.Size != mib || !errors.Is(err, c.err) {
			t.Errorf("%s: %d bytes and %d wanted, not %d; %v", c.name, v.Config.Size, v.Config.Want, c.want, err)
		}
	}
}

// formatless is a Members that does not report the cluster format.
type formatless struct{ Members }

// TestResizeWithoutAFormat checks that the rules of format 1 apply if the format is unknown.
func TestResizeWithoutAFormat(t *testing.T) {
	l := newLab(t)
	l.members = formatless{members{2}}
	if err := l.do(VolumeResize{UUID: volID, Size: 160 << 20}); err != nil {
		t.Fatal(err)
	}
	if err := l.do(VolumeResize{UUID: volID, Size: 2 << 20}); !errors.Is(err, fsm.ErrRefused) {
		t.Errorf("a smaller size: %v", err)
	}
}

// TestResizeBetweenRequestAndCommit checks that a primary that has grown its backing store cannot
// commit that size if the request has been withdrawn since.
func TestResizeBetweenRequestAndCommit(t *testing.T) {
	l := newLab(t)
	l.members = members{2}
	if err := l.do(VolumeResize{UUID: volID, Size: 160 << 20}); err != nil {
		t.Fatal(err)
	}
	grown := VolumeCAS{Request: "r", By: "n1", Epoch: l.vol().Config.Epoch, Config: l.vol().Config.Clone()}
	grown.Config.Epoch++
	grown.Config.Size, grown.Config.Want = grown.Config.Want, 0

	if err := l.do(VolumeResize{UUID: volID, Size: 2 << 20}); err != nil {
		t.Fatal(err)
	}
	if err := l.do(grown); !errors.Is(err, fsm.ErrConflict) {
		t.Errorf("a size that was taken back: %v", err)
	}
	if v := l.vol(); v.Config.Size != 1<<20 || v.Config.Want != 2<<20 {
		t.Errorf("%+v", v.Config)
	}
}
