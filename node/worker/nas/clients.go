package nas

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
)

// connectionsFile tells the next server which clients are waiting on a dead connection.
const connectionsFile = nasconf.StateDir + "/connections.json"

// sessionInterval is how often the SMB sessions are listed while there are any.
const sessionInterval = 5 * time.Second

// connection is a client's TCP connection to a port of the server.
type connection struct {
	Port   uint16         `json:"port"`
	Client netip.AddrPort `json:"client"`
}

// connections returns the established connections to the ports that are being served.
func (s *server) connections() ([]connection, error) {
	all, err := established()
	return slices.DeleteFunc(all, func(c connection) bool { return !s.serves(c.Port) }), err
}

// established returns the connections with other machines, which leaves out those of health checks.
func established() (out []connection, err error) {
	sockets, err := netlink.SocketDiagTCP(unix.AF_INET)
	for _, x := range sockets {
		a, _ := netip.AddrFromSlice(x.ID.Destination.To4())
		if x.State == netlink.TCP_ESTABLISHED && !x.ID.Destination.Equal(x.ID.Source) {
			out = append(out, connection{x.ID.SourcePort, netip.AddrPortFrom(a, x.ID.DestinationPort)})
		}
	}
	slices.SortFunc(out, func(a, b connection) int { return cmp.Or(cmp.Compare(a.Port, b.Port), a.Client.Compare(b.Client)) })
	return out, err
}

// findClients updates the clients in the status and the connections on the volume.
func (s *server) findClients(ctx context.Context) error {
	now, err := s.connections()
	if err != nil {
		return fmt.Errorf("list the connections: %w", err)
	}
	// A stop deletes the interface first. The connections that close afterward must stay recorded.
	if !slices.Equal(now, s.peers) && connected() {
		s.peers = now
		text, _ := json.Marshal(now) // addresses always marshal
		err = durable.WriteFile(connectionsFile, text, 0o600)
	}
	if !slices.ContainsFunc(now, func(c connection) bool { return c.Port == nashost.PortSMB }) {
		s.smb.sessions = nil
	} else if time.Since(s.smb.listedAt) > sessionInterval {
		sessions, listErr := listSessions(ctx)
		s.smb.sessions, s.smb.listedAt, err = sessions, time.Now(), errors.Join(err, listErr)
	}
	var clients []nashost.Client
	for _, c := range now {
		if c.Port == nashost.PortNFS {
			clients = append(clients, nashost.Client{Protocol: "nfs", Address: c.Client.Addr().String()})
		}
	}
	for _, x := range s.smb.sessions {
		if x.Share != "" {
			x.User = userWithID(&s.config, x.User)
			clients = append(clients, x.Client)
		}
	}
	s.status.Clients = slices.Compact(clients)
	return err
}

func connected() bool {
	_, err := netlink.LinkByName(nashost.LinkName)
	return err == nil
}

// recordedConnections returns the connections of the previous server. They only speed up the
// recovery, so a missing or damaged file counts as empty.
func recordedConnections() (out []connection) {
	if text, err := os.ReadFile(connectionsFile); err != nil || json.Unmarshal(text, &out) != nil {
		return nil
	}
	return out
}

// recallClients announces the address, and sends a "tickle ACK" on each previous connection to a
// port. The client replies with its sequence numbers, this kernel resets the unknown connection,
// and the client reconnects without waiting for its next retransmission.
func (s *server) recallClients(ctx context.Context, previous []connection, port uint16) {
	own := s.Address.Addr()
	for _, pause := range []time.Duration{0, 200 * time.Millisecond, time.Second, floatingip.AnnounceInterval} {
		if !sleep(ctx, pause) {
			return
		}
		err := floatingip.Link{Name: nashost.LinkName}.Announce(own)
		for _, c := range previous {
			if c.Port == port {
				err = cmp.Or(tickle(netip.AddrPortFrom(own, port), c.Client), err)
			}
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "notify the clients of the failover:", err)
		}
	}
}

func tickle(from, to netip.AddrPort) error {
	c, err := net.DialIP("ip4:tcp", &net.IPAddr{IP: from.Addr().AsSlice()}, &net.IPAddr{IP: to.Addr().AsSlice()})
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.Write(emptyACK(from, to))
	return err
}

// emptyACK returns a TCP segment whose sequence numbers are zero (RFC 9293 section 3.1).
func emptyACK(from, to netip.AddrPort) []byte {
	const length, flagACK = 20, 0x10
	b := make([]byte, length)
	binary.BigEndian.PutUint16(b, from.Port())
	binary.BigEndian.PutUint16(b[2:], to.Port())
	b[12], b[13], b[14] = length/4<<4, flagACK, 1
	sum := uint32(unix.IPPROTO_TCP + length)
	for word := range slices.Chunk(slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice(), b), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
		sum = sum&0xffff + sum>>16
	}
	binary.BigEndian.PutUint16(b[16:], ^uint16(sum))
	return b
}
