package kctl

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/net/bpf"
)

func TestEvents(t *testing.T) {
	t.Parallel()
	raw, err := bpf.Assemble(filter)
	if err != nil {
		t.Fatal(err)
	}
	prog, ok := bpf.Disassemble(raw)
	if !ok {
		t.Fatal("the filter does not decode")
	}
	vm, err := bpf.NewVM(prog)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		text string
		want Event // zero if no event is expected
	}{
		{"online@/kernel/dlm/fs1\x00ACTION=online\x00LOCKSPACE=fs1", Event{Kind: Opens, Space: "fs1"}},
		{"offline@/kernel/dlm/fs1\x00ACTION=offline", Event{Kind: Closes, Space: "fs1"}},
		{"change@/fs/gfs2/demo:fs1\x00ACTION=change\x00JID=2\x00RECOVERY=Done\x00",
			Event{Kind: Replayed, Space: "demo:fs1", Journal: 2, Done: true}},
		{"change@/fs/gfs2/demo:fs1\x00JID=2\x00RECOVERY=Failed", Event{Kind: Replayed, Space: "demo:fs1", Journal: 2}},
		{"online@/fs/gfs2/demo:fs1\x00ACTION=online\x00RDONLY=0", Event{Kind: Mounted, Space: "demo:fs1"}},
		{"offline@/fs/gfs2/demo:fs1\x00ACTION=offline", Event{Kind: Withdrawn, Space: "demo:fs1"}},
		{"remove@/fs/gfs2/demo:fs1\x00ACTION=remove", Event{Kind: Unmounted, Space: "demo:fs1"}},
		{"change@/fs/gfs2/demo:fs1\x00FIRSTMOUNT=Done", Event{}},
		{"add@/kernel/dlm/fs1\x00ACTION=add", Event{}},
		{"online@/devices/system/cpu/cpu1\x00ACTION=online", Event{}},
		{"change@/devices/virtual/block/dm-0\x00RECOVERY=Done", Event{}},
		{"short", Event{}},
	} {
		n, err := vm.Run([]byte(c.text))
		if err != nil {
			t.Fatal(err)
		}
		got, ok := parseEvent([]byte(c.text))
		if c.want != (Event{}) && (n < len(c.text) || !ok) {
			t.Errorf("%q: the filter lets %d bytes through, read: %v", c.text, n, ok)
		}
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%q (-want +got):\n%s", c.text, diff)
		}
	}
}

// struct sockaddr_storage (bits/socket.h): family, port, then 4 bytes, or flow and 16 bytes.
func TestSockaddr(t *testing.T) {
	t.Parallel()
	four, six := sockaddr(netip.MustParseAddr("::ffff:192.0.2.7")), sockaddr(netip.MustParseAddr("2001:db8::1"))
	if len(four) != 128 || four[0]+four[1] != 2 || [4]byte(four[4:]) != [4]byte{192, 0, 2, 7} {
		t.Errorf("%x", four)
	}
	if len(six) != 128 || six[0]+six[1] != 10 || six[8] != 0x20 || six[23] != 1 {
		t.Errorf("%x", six)
	}
}
