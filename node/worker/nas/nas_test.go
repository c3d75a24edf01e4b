package nas

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

func TestEmptyACK(t *testing.T) {
	from, to := netip.MustParseAddrPort("192.0.2.60:2049"), netip.MustParseAddrPort("203.0.113.255:65000")
	tcp, want := layers.TCP{SrcPort: 2049, DstPort: 65000, ACK: true, Window: 256}, gopacket.NewSerializeBuffer()
	err := tcp.SetNetworkLayerForChecksum(&layers.IPv4{SrcIP: from.Addr().AsSlice(), DstIP: to.Addr().AsSlice()})
	if err == nil {
		err = tcp.SerializeTo(want, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true})
	}
	if got := emptyACK(from, to); err != nil || !bytes.Equal(got, want.Bytes()) {
		t.Errorf("got %x, want %x: %v", got, want.Bytes(), err)
	}
}

func TestOnlyLostRightsDisconnect(t *testing.T) {
	config := func(hash, access string, groups ...string) *nasconf.Config {
		return &nasconf.Config{Hashes: map[string]string{"alice": hash}, Catalog: nasconf.Catalog{
			Users:  map[string]nasconf.User{"alice": {Groups: groups}},
			Shares: map[string]nasconf.Share{"a": {SMB: true, Allow: []nasconf.Grant{{Name: "@staff", Access: access}}}}}}
	}
	before := config("1", "rw", "staff")
	for now, want := range map[*nasconf.Config][2]bool{
		config("1", "rw", "staff", "more"): {false, false},
		config("2", "rw", "staff"):         {true, false},
		config("1", "ro", "staff"):         {false, true},
		config("1", "rw"):                  {true, true},
		new(nasconf.Config):                {true, true},
	} {
		got := [2]bool{loginRevoked(before, now, "alice"), smbAccess(now, "a", "alice") < smbAccess(before, "a", "alice")}
		if got != want {
			t.Errorf("%+v: the login and the share are revoked: %v, want %v", now, got, want)
		}
	}
}
