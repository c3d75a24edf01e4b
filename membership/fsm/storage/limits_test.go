package storage

import (
	"testing"
	"time"
)

func TestVolumeLimit(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	all := Limits{IOPS: 500, Bytes: 8 << 20, Burst: time.Minute}
	l.must(VolumeLimit{UUID: volID, Limits: all})
	if got := l.vol().Limits; got != all || l.vol().Changed != l.index {
		t.Errorf("%+v", l.vol())
	}
	l.must(VolumeLimit{UUID: volID})
	if got := l.vol().Limits; got != (Limits{}) {
		t.Errorf("lifted, and there is %+v", got)
	}
	for _, bad := range []Limits{{IOPS: 1}, {IOPS: -500}, {Bytes: 1 << 20}, {IOPS: 500, Burst: -1},
		{IOPS: 500, Burst: 2 * time.Hour}, {Burst: time.Second}} {
		if (&VolumeLimit{UUID: volID, Limits: bad}).Validate() == nil {
			t.Errorf("%+v is taken", bad)
		}
	}
}
