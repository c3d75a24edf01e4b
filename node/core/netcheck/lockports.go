package netcheck

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// dlmPort is the TCP port of the kernel's lock manager.
const dlmPort = 21064

// lockPorts returns the ports of other hosts that the node me needs because it shares lockspaces
// with them. The POSIX lock port of a host is probed by only one neighbor in each lockspace.
// lockPorts is a pure function.
func lockPorts(v machines.View, me string) (out []lease.Port) {
	s := v.Locks.State()
	for _, name := range s.Names() {
		sp := s.Spaces[name]
		all := sp.Members()
		i := slices.Index(all, me)
		if i < 0 || len(all) == 1 || sp.Started == 0 {
			continue
		}
		next := all[(i+1)%len(all)]
		for _, n := range all {
			r, ok := v.Members.Get(n)
			if !ok || !r.Active() || n == me {
				continue
			}
			if n == next {
				out = append(out, lease.Port{Node: n, What: "locks",
					Address: cmp.Or(r.Addresses.Locks, config.LocksOf(r.Addresses.Raft))})
			}
			if _, ours := lockspace.OwnName(name); ours {
				continue // this lockspace does not use the kernel's lock manager
			}
			if host, _, err := net.SplitHostPort(r.Addresses.Raft); err == nil {
				out = append(out, lease.Port{Node: n, What: status.KernelLocks,
					Address: net.JoinHostPort(host, strconv.Itoa(dlmPort))})
			}
		}
	}
	slices.SortFunc(out, comparePorts)
	return slices.Compact(out)
}

// dlmLinked returns an error unless this kernel's lock manager is connected to that of the host at
// addr. It must not probe the port, because the kernel treats any connection from a member's
// address as that member's lock manager and drops the existing connection.
func dlmLinked(ctx context.Context, addr string) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	at, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return err
	}
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		b, err := os.ReadFile(table)
		if err != nil && !os.IsNotExist(err) {
			return err
		}
		if linked(string(b), at) {
			return nil
		}
	}
	return errNoDLM
}

var errNoDLM = noDLM{}

type noDLM struct{}

func (noDLM) Error() string { return "the two nodes have no DLM connection" }

// linked reports whether a /proc/net/tcp table shows an established lock manager connection to
// peer.
func linked(table string, peer []netip.Addr) bool {
	const established = "01"
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) < 4 || f[3] != established {
			continue
		}
		here, there := procAddr(f[1]), procAddr(f[2])
		if (here.Port() == dlmPort || there.Port() == dlmPort) &&
			slices.ContainsFunc(peer, func(a netip.Addr) bool { return a.Unmap() == there.Addr() }) {
			return true
		}
	}
	return false
}

// procAddr parses an address in a /proc/net/tcp table: 32-bit words in native byte order, followed
// by the port. It returns the zero value for invalid input.
func procAddr(s string) netip.AddrPort {
	ip, port, _ := strings.Cut(s, ":")
	b, err := hex.DecodeString(ip)
	p, perr := strconv.ParseUint(port, 16, 16)
	if err != nil || perr != nil || len(b)%4 != 0 {
		return netip.AddrPort{}
	}
	for i := 0; i < len(b); i += 4 {
		binary.NativeEndian.PutUint32(b[i:], binary.BigEndian.Uint32(b[i:]))
	}
	a, _ := netip.AddrFromSlice(b)
	return netip.AddrPortFrom(a.Unmap(), uint16(p))
}
