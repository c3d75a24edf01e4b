package sharedlv

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

func TestParse(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]Name{
		"vg0/data":                     {"vg0", "data"},
		"/dev/vg0/data":                {"vg0", "data"},
		"/dev/mapper/vg0-data":         {"vg0", "data"},
		"/dev/mapper/my--vg-my--data":  {"my-vg", "my-data"},
		"/dev/mapper/vg---data":        {"vg-", "data"},
		"data":                         {},
		"vg0/":                         {},
		"vg0/a/b":                      {},
		"--force/data":                 {},
		"vg0/da ta":                    {},
		"/dev/mapper/36001405abcdef01": {},
		"/dev/disk/by-uuid/1234":       {},
	} {
		if got, err := Parse(text); got != want || (err == nil) != (want != Name{}) {
			t.Errorf("Parse(%q) = %+v, %v; want %+v", text, got, err, want)
		}
	}
}

func TestIsSource(t *testing.T) {
	t.Parallel()
	sb := &ondisk.Superblock{UUID: [16]byte{15: 1}}
	copy(sb.LockTable[:], "demo:data")
	const id = "00000000-0000-0000-0000-000000000001"
	for source, want := range map[string]bool{"/dev/vg0/data": true, "/dev/disk/by-id/dm-name-vg0-data": true, "UUID=" + id: true,
		"/dev/disk/by-uuid/" + id: true, `LABEL="demo:data"`: true, "/dev/vg0/other": false, "LABEL=demo:other": false, "/dev/sda": false} {
		if got := (Name{"vg0", "data"}).IsSource(source, sb); got != want {
			t.Errorf("%s: got %v", source, got)
		}
	}
}

func TestErrorsOfLVMPrecedeItsWarnings(t *testing.T) {
	t.Parallel()
	got := complaintIn("  WARNING: Not using device /dev/sdc for PV x.\n\n  Cannot activate LVs in VG vg0.\n")
	if want := "Cannot activate LVs in VG vg0. WARNING: Not using device /dev/sdc for PV x."; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
