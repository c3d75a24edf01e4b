package storage

import (
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

const lioNAA = "60014050a1b2c3d4e5f4a6b8c7d9e0f1"

func TestParseIdentity(t *testing.T) {
	t.Parallel()
	for wwid, want := range map[string]string{
		lioNAA: lioNAA, "3" + lioNAA: lioNAA, "naa." + lioNAA: lioNAA, "0x" + strings.ToUpper(lioNAA): lioNAA,
		"/dev/disk/by-id/wwn-0x" + lioNAA: lioNAA, "scsi-3" + lioNAA: lioNAA,
		"360000000000000000e00000000010001": "60000000000000000e00000000010001",
		"33000000100000001":                 "3000000100000001", "3000000100000001": "3000000100000001",
		"1IET_00010001": "", "2" + lioNAA: "", lioNAA[:31]: "", lioNAA[:16]: "", "": "",
	} {
		if got, err := ParseWWID(wwid); got != want || (err == nil) != (want != "") {
			t.Errorf("ParseWWID(%q) = %q, %v", wwid, got, err)
		}
	}
	for serial, want := range map[string]string{
		"      beaf11": "beaf11", "T10 VPD Unit Serial Number: 0a1b-2c\n": "0a1b-2c",
		" ": "", "a\tb": "", "é": "", strings.Repeat("a", 129): "",
	} {
		if got, err := ParseSerial(serial); got != want || (err == nil) != (want != "") {
			t.Errorf("ParseSerial(%q) = %q, %v", serial, got, err)
		}
	}
}

func TestImportedIdentityIsUnique(t *testing.T) {
	t.Parallel()
	l, old := newLab(t), anotherVolume(t, "old")
	old.Identity = old.Identity.Import(lioNAA, "beaf11")
	l.must(VolumeCreate{Request: "old", Volume: old})
	for _, c := range []struct{ naa, serial, want string }{
		{lioNAA, "", "volume old already has the WWID 3" + lioNAA},
		{"", "beaf11", "volume old already has the serial number beaf11"},
	} {
		n := anotherVolume(t, "v2")
		n.Identity = n.Identity.Import(c.naa, c.serial)
		if _, _, version := (VolumeCreate{Volume: n}).FSMKind(); version != 4 {
			t.Errorf("the command has version %d, which a node of release 0.3.0 would apply", version)
		}
		for _, cmd := range []fsm.Command{VolumeCreate{Request: "c", Volume: n}, VolumeAdopt{Request: "a", Volume: n, Epoch: 1}} {
			if err := l.do(cmd); !errors.Is(err, fsm.ErrConflict) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%T: %v, want %q", cmd, err, c.want)
			}
		}
		deleted := State{Deleted: map[string]*Volume{"id": {Name: "old", Identity: old.Identity}}}
		if err := deleted.checkIdentity("create volume", &n); err == nil || !strings.Contains(err.Error(), "the deleted "+c.want) {
			t.Errorf("with a deleted volume: %v", err)
		}
	}
}
