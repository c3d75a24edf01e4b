package claims

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/kernel/netconsole"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// No process runs after a GFS2 error has made the kernel panic. A host with a shared mount therefore
// has its kernel send the console to other nodes, which record the failure.

// reportKey is the key of this feature's nodeReport in a lease renewal.
const reportKey = "claims"

const (
	// rebootDelay is the value for kernel.panic, in seconds, on a host that would otherwise stay down.
	rebootDelay = "10"
	// consoleInterval is how often a host checks that its console goes to running nodes.
	consoleInterval = 10 * time.Second
)

// nodeReport is sent by a node whose kernel cannot send its console.
type nodeReport struct {
	ConsoleError string `json:"console_error"`
}

func (cl *Claims) report() any {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if cl.consoleErr == "" {
		return nil
	}
	return nodeReport{cl.consoleErr}
}

// crash is a GFS2 panic that a kernel has reported.
type crash struct {
	from netip.Addr
	netconsole.Panic
}

// ConsoleMessage takes a packet that another kernel's netconsole has sent. It does not block, and
// must not be called concurrently.
func (cl *Claims) ConsoleMessage(from netip.Addr, packet []byte) {
	if p, ok := cl.parser.Feed(from, packet, time.Duration(cl.Clock.Now())); ok {
		select {
		case cl.crashes <- crash{from, p}:
		default: // the buffer is larger than the number of hosts that crash at once
		}
	}
}

// recordCrashes takes filesystems out of service as their hosts report crashes. It keeps trying,
// because the host that crashed may have been the leader, or a part of the quorum.
func (cl *Claims) recordCrashes(ctx context.Context) {
	for {
		cl.mu.Lock()
		pending := slices.Clone(cl.unrecorded)
		cl.mu.Unlock()
		var retry <-chan time.Time
		if len(pending) > 0 {
			attempt, cancel := context.WithTimeout(ctx, time.Second)
			err := cl.send(attempt, change{Fail: &lockspace.Fail{Failure: pending[0]}})
			cancel()
			if err == nil {
				cl.mu.Lock()
				cl.unrecorded = cl.unrecorded[1:]
				cl.mu.Unlock()
				continue
			}
			retry = time.After(100 * time.Millisecond)
		}
		select {
		case c := <-cl.crashes:
			cl.noteCrash(ctx, c)
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

// noteCrash adds the failure that a crash implies to cl.unrecorded. Only the crash of a member with
// that mount counts, because a fenced host always crashes when it resumes.
func (cl *Claims) noteCrash(ctx context.Context, c crash) {
	cl.Log.Error("a GFS2 error has crashed another host", zap.Stringer("from", c.from), zap.String("filesystem", c.Table),
		zap.String("error", c.Why), zap.Bool("affects_only_that_host", c.Local))
	if c.Local {
		return
	}
	for _, m := range cl.activeMembers() {
		var claims []lockspace.Claim
		cl.Cluster().Read(func(v machines.View) { claims = v.Locks.ClaimsOf(m.Name) })
		i := slices.IndexFunc(claims, func(x lockspace.Claim) bool { return x.Kind == lockspace.SharedMount && x.Table == c.Table })
		if i < 0 {
			continue
		}
		if at, err := resolve(ctx, m.Addresses.Gossip); err == nil && at.Addr() == c.from && !cl.outOfService(&claims[i].Disk) {
			cl.mu.Lock()
			cl.unrecorded = append(cl.unrecorded, lockspace.Failure{Table: c.Table, Disk: claims[i].Disk, Node: m.Name,
				At: cl.Clock.Wall(), Why: fmt.Sprintf("%.250s", printable.Line(c.Why))})
			cl.mu.Unlock()
		}
	}
}

func (cl *Claims) activeMembers() (out []members.Record) {
	cl.Cluster().Read(func(v machines.View) { out = v.Members.State().List() })
	return slices.DeleteFunc(out, func(r members.Record) bool { return !r.Active() })
}

func resolve(ctx context.Context, address string) (netip.AddrPort, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return netip.AddrPort{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	all, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(slices.MinFunc(all, netip.Addr.Compare).Unmap(), uint16(number)), nil
}

// prepareForCrashes makes a host with a shared mount report a panic and reboot after it.
func (cl *Claims) prepareForCrashes(ctx context.Context) {
	console := netconsole.Sender{StateFile: filepath.Join(cl.Config.RunDir, "netconsole")}
	ready := filepath.Join(cl.Config.RunDir, ipc.CrashReadyFile)
	var next env.Boot // next is 0 while there is no shared mount.
	for seen := cl.sharedMountClaims(); ; {
		seen = cl.awaitSharedMount(ctx, seen)
		if ctx.Err() != nil {
			return
		}
		mounts, err := kernelstate.ListGFS2(cl.root)
		switch shared := slices.ContainsFunc(mounts, func(m kernelstate.GFS2) bool { return m.HasLockspace() }); {
		case shared && cl.Clock.Now() < next:
			continue
		case shared:
			next = cl.Clock.Now().Add(consoleInterval)
			err = errors.Join(cl.rebootAfterPanic(), cl.sendConsole(ctx, &console), os.WriteFile(ready, nil, 0o600))
		case next != 0:
			next, err = 0, os.Remove(ready)
		}
		cl.mu.Lock()
		cl.consoleErr = ""
		if err != nil {
			cl.consoleErr = fmt.Sprintf("%.300s", err)
		}
		cl.mu.Unlock()
	}
}

// awaitSharedMount waits for idleInterval, or until this node claims a shared mount whose ID is not in seen, because that
// mount waits for ipc.CrashReadyFile. It returns the IDs of the current claims.
func (cl *Claims) awaitSharedMount(ctx context.Context, seen []string) []string {
	ctx, cancel := context.WithTimeout(ctx, idleInterval)
	defer cancel()
	for {
		_, _, changed := cl.Cluster().Changed()
		ids := cl.sharedMountClaims()
		if slices.ContainsFunc(ids, func(id string) bool { return !slices.Contains(seen, id) }) {
			return ids
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ids
		}
	}
}

// sharedMountClaims returns the IDs of this node's claims for shared mounts.
func (cl *Claims) sharedMountClaims() (ids []string) {
	node := cl.Self().Node
	cl.Cluster().Read(func(v machines.View) {
		for _, c := range v.Locks.ClaimsOf(node) {
			if c.Kind == lockspace.SharedMount {
				ids = append(ids, c.ID)
			}
		}
	})
	return ids
}

func (cl *Claims) rebootAfterPanic() error {
	path := filepath.Join(cl.root, "proc/sys/kernel/panic")
	if b, err := os.ReadFile(path); err != nil || strings.TrimSpace(string(b)) != "0" {
		return err
	}
	cl.Log.Info("setting kernel.panic, so that this host reboots after a GFS2 error", zap.String("seconds", rebootDelay))
	return os.WriteFile(path, []byte(rebootDelay), 0)
}

// sendConsole directs the console to the gossip ports of other members, and prefers the voters.
func (cl *Claims) sendConsole(ctx context.Context, console *netconsole.Sender) error {
	all, voters := cl.activeMembers(), cl.Raft.Configuration().Voters()
	slices.SortStableFunc(all, func(a, b members.Record) int {
		return cmp.Compare(slices.Index(voters, b.Name), slices.Index(voters, a.Name))
	})
	var from netip.Addr
	var to []netip.AddrPort
	for _, m := range all {
		switch at, err := resolve(ctx, m.Addresses.Gossip); {
		case err != nil: // the other members are enough
		case m.Name == cl.Self().Node:
			from = at.Addr()
		default:
			to = append(to, at)
		}
	}
	if len(to) == 0 || !from.IsValid() {
		return nil
	}
	return errors.Join(netconsole.RaiseLogLevel(), console.Configure(ctx, from, to))
}
