package nas

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// An SMB client that has lost its connection reopens its files by name, and continues to write where it
// was. This file keeps it from doing that to data that has gone back in time (SAFETY §8.21).

const servedFile = nasconf.StateDir + "/served.json"

// served is the content of servedFile. A rollback reverts it with the other files, so the clients of the
// time after the snapshot come from the cluster state.
type served struct {
	Address    netip.Addr `json:"address"`
	Generation string     `json:"generation"`
	// SMB reports whether smbd has run in this generation.
	SMB bool `json:"smb,omitempty"`
	// Clients lists the SMB clients that may have files open.
	Clients  []netip.Addr      `json:"clients,omitempty"`
	ReadOnly *nashost.ReadOnly `json:"read_only,omitempty"`
}

// next returns the record of a server that starts on a volume with the record v. last describes the
// previous server at the address.
func (v served) next(address netip.Addr, generation string, last nashost.LastServer) served {
	out := served{Address: address, Generation: generation}
	if v.Address == address && v.Generation == generation {
		out = v
	}
	token := strings.ToLower(rand.Text()[:12])
	switch {
	case last.Generation == generation:
		out.Clients = union(out.Clients, last.Clients)
	case last.Generation == "": // the cluster is new, but the volume and the address may be those of a lost one
		if v.Address == address && v.Generation != generation && v.SMB {
			out.ReadOnly = &nashost.ReadOnly{All: true, Token: token}
		}
	case !last.Complete || out.ReadOnly != nil && out.ReadOnly.All:
		out.ReadOnly = &nashost.ReadOnly{All: true, Token: token}
	case len(last.Clients) > 0:
		out.ReadOnly = &nashost.ReadOnly{Clients: union(last.Clients, out.restricted()), Token: token}
	}
	return out
}

// restricted returns the single clients that may only read.
func (v served) restricted() []netip.Addr {
	if v.ReadOnly == nil {
		return nil
	}
	return v.ReadOnly.Clients
}

func union(a, b []netip.Addr) []netip.Addr {
	all := slices.DeleteFunc(slices.Concat(a, b), func(a netip.Addr) bool { return !a.Is4() || a.IsLoopback() })
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// restoreGuard keeps servedFile and nashost.ThisServerFile up to date.
type restoreGuard struct {
	clients smbClients
	stored  string // the content of servedFile

	mu       sync.Mutex // guards the fields below, and is not held during a write to the volume
	record   served
	durable  bool // the volume has the restriction, so the cluster may forget the previous server
	finished bool
}

// start restricts the clients that may have files of other data open.
func (g *restoreGuard) start(s *server) error {
	var last nashost.LastServer
	if err := nashost.Inside.Read(nashost.LastServerFile, &last); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("read the clients of the previous server: %w", err)
	}
	before, err := readServed()
	if err != nil {
		return fmt.Errorf("read the SMB clients of the volume: %w", err)
	}
	g.record = before.next(s.Address.Addr(), s.config.Generation, last)
	if r := g.record.ReadOnly; r != nil && r.Token == s.AcceptRestore {
		g.record.ReadOnly = nil
	}
	s.status.ReadOnly = g.record.ReadOnly
	g.clients.expect(union(g.record.Clients, nil))
	if r := g.record.ReadOnly; r != nil && r.All {
		err = setClient(nasconf.AllClients, nasconf.ReadOnlySettings)
	}
	for _, a := range union(g.record.restricted(), nil) {
		err = errors.Join(err, setClient(a.String(), nasconf.ReadOnlySettings))
	}
	if failed := g.update(false); failed != nil { // a full volume must not keep the shares down
		fmt.Fprintln(os.Stderr, "record the SMB clients:", failed)
	}
	return err
}

// readServed returns the zero value for a volume without a valid record.
func readServed() (v served, err error) {
	text, err := readStateFile(servedFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return v, err
	}
	if json.Unmarshal(text, &v) != nil {
		return served{}, nil
	}
	return v, nil
}

// observe updates the clients from the server's sockets.
func (g *restoreGuard) observe() error {
	all, err := established()
	if err != nil {
		return err
	}
	var connected []netip.Addr
	for _, c := range all {
		if c.Port == nashost.PortSMB {
			connected = append(connected, c.Client.Addr())
		}
	}
	g.clients.update(connected, listens(nashost.PortSMB)(0), time.Now())
	return nil
}

// update records the present clients on the volume, and reports the generation to the services worker.
func (g *restoreGuard) update(smbdRuns bool) error {
	if err := g.observe(); err != nil {
		return err
	}
	g.mu.Lock()
	g.record.SMB, g.record.Clients = g.record.SMB || smbdRuns, g.clients.list()
	text, _ := json.Marshal(g.record) // addresses and strings always marshal
	g.mu.Unlock()
	if string(text) == g.stored {
		return nil
	}
	if err := durable.WriteFile(servedFile, text, 0o600); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stored, g.durable = string(text), true
	return g.report()
}

// finish reports the last clients. The server has lost its address, so no other client can follow.
func (g *restoreGuard) finish() error {
	err := g.observe()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.record.Clients, g.finished = g.clients.list(), err == nil && !connected()
	return errors.Join(err, g.report())
}

// report writes nashost.ThisServerFile. The caller holds g.mu.
func (g *restoreGuard) report() error {
	if !g.durable {
		return nil
	}
	return nashost.Inside.Write(nashost.ThisServerFile, g.record.forNextServer(g.finished))
}

// forNextServer returns what the cluster records. The clients of a running smbd change too often for that.
func (v served) forNextServer(finished bool) nashost.LastServer {
	out, clients := nashost.LastServer{Generation: v.Generation}, union(v.Clients, v.restricted())
	if (finished || !v.SMB) && len(clients) <= nashost.MaxLastClients && (v.ReadOnly == nil || !v.ReadOnly.All) {
		out.Complete, out.Clients = true, clients
	}
	return out
}
