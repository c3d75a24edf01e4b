package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// nas is the resource type for an NFS and SMB server (node/worker/nas) on the XFS filesystem that
// the service mounts on `directory`. The server has the IPv4 `address`, with a prefix length, in
// its own network namespace. `interface` and `gateway` are optional, and `nfs3` and `client_groups` may
// be "true". `versions` limits the number of snapshots that clients see.
// `accept_owners` is the nasconf.Conflicts.Token of the conflicts that an administrator has
// accepted, and `accept_restore` is the token of the nashost.ReadOnly that an administrator has lifted.
type nas struct{}

// FileServers connects the file servers of NAS services with the cluster state.
type FileServers interface {
	// Configure writes the shares and users of a service into the directory of its server, and keeps
	// them up to date. It returns the command that runs the server.
	Configure(service, dir string) (command []string, err error)
	// Degraded returns why a previous version is not mounted in a directory, or nil.
	Degraded(dir string) error
	// Release ends the updates of a directory, and detaches the snapshots that are mounted in it.
	Release(ctx context.Context, dir string) error
}

const (
	nasStartTime = 5 * time.Minute
	// nasReplyTime is long, because all threads of nfsd may be waiting for a volume's failover.
	nasReplyTime = time.Minute
	nasStopTime  = time.Minute
	// nasClearTime is short, because only the forced detach that follows can free a blocked nfsd.
	nasClearTime = 2 * time.Second
)

func (nas) start(ctx context.Context, m *Machine, j job) error {
	s, err := nasSettings(j.placed)
	if err = cmp.Or(err, checkPropagation(s.Directory)); err != nil || m.FileServers == nil {
		return hardError{cmp.Or(err, errors.New("this node cannot run file servers"))}
	}
	ctx, cancel := context.WithTimeout(ctx, j.timeout("start", nasStartTime))
	defer cancel()
	in := nashost.At(s.Address.Addr())
	if err := createInstance(ctx, in, floatingip.Link{Name: j.Params["interface"]}, s); err != nil {
		return err
	}
	command, err := m.FileServers.Configure(j.service, string(in))
	if err != nil {
		return err
	}
	err = j.supervisor.Serve(ctx, supervisor.Server{Name: j.Name, Log: in.Path(nashost.LogFile),
		Env: []string{"PATH=" + m.path(), "LC_ALL=C.UTF-8"},
		Args: append([]string{"nsenter", "--net=" + in.Path(nashost.NetnsFile),
			"unshare", "--uts", "--mount", "--propagation", "slave"}, command...)})
	for err == nil && in.Read(nashost.StatusFile, new(nashost.Status)) != nil {
		err = m.fileServerRuns(ctx, j, in, 100*time.Millisecond)
	}
	return err
}

// checkPropagation returns an error if an unmount on the node would not reach the server's mount
// namespace. That namespace would keep the volumes of other services mounted after they have moved.
func checkPropagation(dir string) error {
	table, err := os.ReadFile("/proc/self/mountinfo")
	dir = resolved(dir)
	for _, m := range mounttable.Parse(string(table), nil) {
		if m.Mountpoint == dir && strings.Contains(m.Optional, "shared:") {
			return nil
		}
	}
	return cmp.Or(err, fmt.Errorf("%s is not a shared mount: run mount --make-rshared /, as systemd does at boot", dir))
}

// createInstance creates the network namespace of a server, unless another machine has its address.
func createInstance(ctx context.Context, in nashost.Instance, on floatingip.Link, s nashost.Settings) error {
	a := s.Address.Addr()
	if err := awaitCarrier(ctx, network{on}, a, carrierTime, false); err != nil {
		return err
	}
	parent, err := on.Interface(a)
	if err != nil {
		return err
	}
	routes, err := nashost.RoutesOf(parent, s.Address)
	if err = cmp.Or(err, on.Taken(ctx, a)); err != nil {
		return err
	}
	if err := in.Create(); err != nil {
		return err
	}
	s.Routes = append(s.Routes, routes...)
	return errors.Join(in.AddLink(parent), in.Write(nashost.SettingsFile, s))
}

// fileServerRuns returns an error if the server has exited, or exits within limit.
func (m *Machine) fileServerRuns(ctx context.Context, j job, in nashost.Instance, limit time.Duration) error {
	r, err := j.supervisor.Await(ctx, j.Name, limit)
	if err != nil || r.TimedOut {
		return err
	}
	return fmt.Errorf("the file server has exited (exit %d)%s", r.Exit, reasonSuffix(m.logFileServer(j, in)))
}

// clientRecord matches Samba's record of a failed login, which may continue after " +>", and mountd's
// records of the health check's sessions.
var clientRecord = regexp.MustCompile(`(?m)^(?:.*"type": "Authentication"(?:.* \+>\n)*|rpc\.mountd: .* client \w+: \w+ from "` +
	regexp.QuoteMeta(nasconf.CheckAddress) + `:).*\n?`)

// logFileServer logs and returns the end of a server's output, because a stop deletes that file. It
// omits the records of clients, which would hide the reason for a failure or put a user name in its place.
func (m *Machine) logFileServer(j job, in nashost.Instance) string {
	text := clientRecord.ReplaceAllString(sysfs(in.Path(nashost.LogFile)), "")
	text = text[max(0, len(text)-4096):]
	m.log("output of a failed file server", zap.String("service", j.service), zap.String("output", text))
	return text
}

func (nas) monitor(ctx context.Context, m *Machine, j job) error {
	a, err := addressOf(j.placed)
	if err != nil {
		return err
	}
	in := nashost.At(a)
	m.logFailedLogins(j, in)
	err = m.checkFileServer(ctx, j, in, a)
	var problem string
	if found := cmp.Or(err, m.FileServers.Degraded(string(in))); found != nil {
		problem = found.Error()
	}
	if ctx.Err() == nil {
		_ = in.Write(nashost.ProblemFile, problem) // a full /run must not restart a working server
	}
	return err
}

func (m *Machine) checkFileServer(ctx context.Context, j job, in nashost.Instance, a netip.Addr) error {
	var status nashost.Status
	if err := cmp.Or(m.fileServerRuns(ctx, j, in, 0), in.Read(nashost.StatusFile, &status)); err != nil {
		return err
	}
	err := m.checkDaemons(ctx, j, in, a, status)
	var now nashost.Status
	if err != nil && in.Read(nashost.StatusFile, &now) == nil && now.Daemons["smbd"] != status.Daemons["smbd"] {
		return nil // the server has restarted Samba after an upgrade, so the next check decides
	}
	return err
}

// checkDaemons checks that the daemons in the status of a server run and respond.
func (m *Machine) checkDaemons(ctx context.Context, j job, in nashost.Instance, a netip.Addr, status nashost.Status) error {
	if status.Failure != "" {
		m.logFileServer(j, in)
		return errors.New(status.Failure)
	}
	for name, pid := range status.Daemons {
		if stat := sysfs("/proc", fmt.Sprint(pid), "stat"); stat == "" || strings.Contains(stat, ") T ") {
			m.logFileServer(j, in)
			return fmt.Errorf("%s has exited or is suspended", name)
		}
	}
	if err := m.FileServers.Degraded(string(in)); err != nil {
		status.Error = cmp.Or(status.Error, err.Error())
	}
	if status.Filling {
		status.Error = cmp.Or(status.Error, "the filesystem is almost full: delete files, or run clusteradm volume resize")
	}
	if status.Error != "" && j.degraded != nil {
		*j.degraded = append(*j.degraded, label(j.placed)+": "+status.Error)
	}
	probing, cancel := context.WithTimeout(ctx, j.timeout("check", nasReplyTime))
	defer cancel()
	for _, port := range status.Ports {
		if err := in.Probe(probing, netip.AddrPortFrom(a, port)); err != nil {
			return err
		}
	}
	return awaitCarrier(ctx, m.addressesFor(j.placed), a, carrierTime, true)
}

// stop disconnects the server first, so that no client sees an error from a half-stopped server.
// nfsd stops before its helpers, because its threads wait for their replies.
func (nas) stop(ctx context.Context, m *Machine, j job) error {
	a, err := addressOf(j.placed)
	if err != nil {
		return err
	}
	in, limit := nashost.At(a), j.timeout("stop", nasStopTime)
	if err := stopAnswering(ctx, in, limit); err != nil {
		return err
	}
	if _, err := os.Stat(in.Path(nashost.LogFile)); err == nil { // the server has been started
		r, err := j.supervisor.Quit(ctx, j.Name, limit)
		if err := outcome("the file server", r, err); err != nil {
			return err
		}
	}
	m.logFailedLogins(j, in)
	return nas{}.clear(ctx, m, j.placed, false)
}

func stopAnswering(ctx context.Context, in nashost.Instance, limit time.Duration) error {
	if err := in.Disconnect(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return in.StopNFS(ctx)
}

func (nas) clear(ctx context.Context, m *Machine, r placed, _ bool) error {
	a, err := addressOf(r)
	if err != nil || m.FileServers == nil {
		return nil // the resource cannot have started
	}
	in := nashost.At(a)
	if err := errors.Join(stopAnswering(ctx, in, nasClearTime), m.FileServers.Release(ctx, string(in))); err != nil {
		return err
	}
	return in.Remove()
}
