package nas

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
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
