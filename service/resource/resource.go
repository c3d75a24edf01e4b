// Package resource starts the resources of a service on a node in order, checks them, and stops
// them. It implements addresses, filesystems, volumes and databases itself. Other resources are
// third-party OCF agents and init scripts, which run unmodified. Their results are not trusted. A
// service has stopped only when nothing of it is left, whatever they report.
//
// Programs run under the service's supervisor (service/supervisor).
package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// Holder runs the programs of a service. supervisor.Holder implements it and documents the methods.
type Holder interface {
	Run(ctx context.Context, timeout time.Duration, env []string, args ...string) (supervisor.Result, error)
	Serve(ctx context.Context, s supervisor.Server) error
	Await(ctx context.Context, server string, limit time.Duration) (supervisor.Result, error)
	Quit(ctx context.Context, server string, limit time.Duration) (supervisor.Result, error)
}

// Disk describes how a service needs a volume to be attached on its node.
type Disk struct {
	Volume  string
	Mount   string // mount point of its filesystem; "" for no mount
	Options string // options for mount(8)
	Mkfs    string // filesystem type to create on an empty volume; "" for none
	Shared  bool   // other hosts may attach the volume too
}

// Disks attaches volumes of the cluster to this node.
type Disks interface {
	// Attach attaches a volume. It may be called again, including to mount a volume that is already
	// attached.
	Attach(ctx context.Context, d Disk) error
	// Detach unmounts and detaches a volume. It is not an error if the volume is not attached. With
	// force, unwritten data is lost.
	Detach(ctx context.Context, volume string, force bool) error
	Attached(volume string) (bool, error)
}

// Addresses manages IP addresses on this node.
type Addresses interface {
	Take(ctx context.Context, a netip.Addr) error
	Has(a netip.Addr) (bool, error)
	Drop(a netip.Addr) error   // removes an address that Take added
	Remove(a netip.Addr) error // removes an address regardless of its origin
}

// Machine is the node on which services run.
type Machine struct {
	OCF       string // OCF root directory: /usr/lib/ocf
	Addresses Addresses
	Disks     Disks  // nil if this node does not support volume resources
	Path      string // search path for programs; "" for the system's directories
	// DiskLacks returns the missing packages that are needed to attach volumes and to create a
	// filesystem of type mkfs. If it is nil, no package counts as missing.
	DiskLacks func(mkfs string) []string
	// DiskSetup returns an error if the node cannot attach volumes although it has the packages. It
	// may be nil.
	DiskSetup func() error

	// MountGFS2 mounts a GFS2 filesystem on a disk that is not a volume, with the admission checks
	// and errors=panic. If it is nil, mount(8) mounts the filesystem like any other.
	MountGFS2 func(ctx context.Context, device, dir, options string) error

	// FileServers is nil if this node does not support nas resources.
	FileServers FileServers

	// Databases is nil if this node records nothing about databases outside their data directories.
	Databases Databases

	// Owns reports whether this node has its lease, owns a service and manages it. A check then takes a missing
	// address of the service again. Owns may be nil.
	Owns func(service string) bool

	// RotatesLogs reports whether the error logs of databases may get the names that Blockhouse's logrotate rule
	// covers. Release 0.4.0 cannot start a server afterward. RotatesLogs may be nil.
	RotatesLogs func() bool

	// Log receives the events that an administrator may need to know of. It may be nil.
	Log func(event string, fields ...zap.Field)

	metadata    sync.Map // by agent: the tail of its metadata
	servers     sync.Map // by path: the installedServer that was last seen
	connections sync.Map // by socket: the connection of a database's checks
	tablespaces sync.Map // by socket: the last tablespaceList of a database
}

// Here returns a Machine for this node, without support for volumes.
func Here() *Machine { return &Machine{OCF: "/usr/lib/ocf", Addresses: network{}} }

func (m *Machine) path() string { return cmp.Or(m.Path, path) }

func (m *Machine) log(event string, fields ...zap.Field) {
	if m.Log != nil {
		m.Log(event, fields...)
	}
}

// errStopped is the result of checking a resource that is not running.
var errStopped = errors.New("the resource is not running")

// hardError is a failure that persists until the node is repaired, such as a missing program.
type hardError struct{ error }

func (e hardError) Unwrap() error { return e.error }

// kind is a type of resource.
type kind interface {
	// check validates the configuration of a resource.
	check(r placed) error
	start(ctx context.Context, m *Machine, j job) error
	// monitor returns nil if the resource is running, errStopped if it is stopped, and another
	// error if it has failed.
	monitor(ctx context.Context, m *Machine, j job) error
	stop(ctx context.Context, m *Machine, j job) error
}

// native is a kind whose leftovers this package can detect by itself.
type native interface {
	// clear removes the leftovers of a resource without using a supervisor. An error describes what
	// remains. late means that another node may own the service by now, so unwritten data is
	// discarded.
	clear(ctx context.Context, m *Machine, r placed, late bool) error
}

// packaged is a kind that requires distribution packages.
type packaged interface {
	lacks(m *Machine, r placed) (packages []string)
}

// Lacks returns the packages that a service needs and that are not installed on this node.
func (m *Machine) Lacks(s *service.Spec) (packages []string) {
	for _, r := range ordered(s.Resources, "") {
		if k, err := kindOf(r); err == nil {
			if n, ok := k.(packaged); ok {
				packages = append(packages, n.lacks(m, r)...)
			}
		}
	}
	slices.Sort(packages)
	return slices.Compact(packages)
}

// CheckDiskSetup returns the error of DiskSetup if a service attaches a volume.
func (m *Machine) CheckDiskSetup(s *service.Spec) error {
	attaches := func(r placed) bool { return (r.Type == "fs" || r.Type == "volume") && diskOf(r).Volume != "" }
	if m.DiskSetup == nil || !slices.ContainsFunc(ordered(s.Resources, ""), attaches) {
		return nil
	}
	return m.DiskSetup()
}

// job is a resource of a running service, with the context for its actions.
type job struct {
	placed
	service    string
	supervisor Holder
	mounts     []string // the mount points of the whole service
	writable   []string // those of mounts that are not read-only
	datadirs   []string // the data directories of the whole service
	// degraded collects, during a check, the conditions that are not failures.
	degraded *[]string
}

// newJob returns the job for starting, checking or stopping a resource of the service s.
func newJob(s *service.Spec, r placed, h Holder) job {
	return job{placed: r, service: s.Name, supervisor: h,
		mounts: mountPoints(s), writable: writableMountPoints(s), datadirs: datadirsOf(s)}
}

// plainEnv is the environment of the node's own scripts.
var plainEnv = []string{"PATH=" + path, "LC_ALL=C"}

// degrade reports a condition that needs attention and that a restart would not cure.
func (j job) degrade(format string, args ...any) {
	if j.degraded != nil {
		*j.degraded = append(*j.degraded, label(j.placed)+": "+j.mask(fmt.Sprintf(format, args...)))
	}
}

// runWith runs a program under the supervisor and returns its output. It returns soon after limit even
// if the program cannot be killed.
func (j job) runWith(ctx context.Context, env []string, what string, limit time.Duration, args ...string) (string, error) {
	bounded, cancel := context.WithTimeout(ctx, limit+supervisorSlack)
	defer cancel()
	r, err := j.supervisor.Run(bounded, limit, env, args...)
	if err != nil && ctx.Err() == nil && bounded.Err() != nil {
		return "", fmt.Errorf("%s: the process did not exit within %v and cannot be killed; the filesystem may hang",
			what, limit)
	}
	output := r.Output // The caller parses it, so only the error is masked.
	r.Output = j.mask(output)
	return output, outcome(what, r, err)
}

func kindOf(r placed) (kind, error) {
	switch r.Type {
	case "ip":
		return ip{}, nil
	case "fs":
		return fs{}, nil
	case "volume":
		return volume{}, nil
	case "script":
		return script{}, nil
	case service.TypeNAS:
		return nas{}, nil
	case "mariadb":
		return mariadb, nil
	case "mysql":
		return mysql, nil
	}
	if a, ok := agentOf(r.Type); ok {
		return a, nil
	}
	return nil, fmt.Errorf("resource %s: unknown type %q: must be ip, fs, volume, mariadb, mysql, nas, "+
		"script or ocf:PROVIDER:AGENT", r.Name, r.Type)
}

// Check validates the parts of a configuration that do not depend on the node.
func Check(s *service.Spec) error {
	for _, r := range ordered(s.Resources, "") {
		k, err := kindOf(r)
		if err == nil {
			err = k.check(r)
		}
		if err != nil {
			return fmt.Errorf("service %s: %w", s.Name, err)
		}
	}
	return nil
}

// Contained reports whether all processes of a service are sure to stay in its cgroup. Third-party
// agents and scripts may start processes elsewhere.
func Contained(s *service.Spec) bool {
	return !slices.ContainsFunc(ordered(s.Resources, ""), func(r placed) bool {
		return !slices.Contains([]string{"ip", "fs", "volume", "mariadb", "mysql", service.TypeNAS}, r.Type)
	})
}

// AddressesOf returns the IP addresses of a service. They are removed as soon as the node's lease
// expires.
func AddressesOf(s *service.Spec) (out []netip.Addr) {
	for _, r := range ordered(s.Resources, "") {
		if a, err := addressOf(r); r.hasAddress() && err == nil {
			out = append(out, a)
		}
	}
	return out
}

// Announce announces the addresses of a service again, because the first announcement may be lost.
func (m *Machine) Announce(s *service.Spec) error {
	var errs []error
	for a, network := range m.links(s, "ip") {
		errs = append(errs, network.Announce(a))
	}
	return errors.Join(errs...)
}

func failure(during service.Phase, r placed, err error) *service.Failure {
	var hard hardError
	return &service.Failure{During: during, Resource: label(r), Why: service.Short(r.mask(err.Error())),
		Hard: errors.As(err, &hard)}
}

// Start starts a service. After a failure, the caller must call Stop for the resources that have
// already started.
func (m *Machine) Start(ctx context.Context, h Holder, s *service.Spec) *service.Failure {
	f, _ := m.Try(ctx, h, s)
	return f
}

// Try is like Start. After a failure it also returns the names of the scripts and agents that
// cannot be executed and whose start never ran. They cannot be queried for leftovers, and they
// cannot have left any.
func (m *Machine) Try(ctx context.Context, h Holder, s *service.Spec) (f *service.Failure, unrun []string) {
	return m.TryPart(ctx, h, s, s)
}

// TryPart is like Try, but for the part of a service that Changed has returned. The rest is already
// running.
func (m *Machine) TryPart(ctx context.Context, h Holder, s, part *service.Spec) (f *service.Failure, unrun []string) {
	all := ordered(part.Resources, "")
	for i, r := range all {
		k, err := kindOf(r)
		switch {
		case err != nil:
			err = hardError{err}
		case leavesService(s, r):
			err = errLinkedMountPoint
		default:
			err = k.start(ctx, m, newJob(s, r, h))
		}
		if err == nil {
			continue
		}
		if errors.As(err, new(notRunError)) {
			unrun = append(unrun, r.Name)
		}
		for _, later := range all[i+1:] {
			if m.cannotRun(later) {
				unrun = append(unrun, later.Name)
			}
		}
		return failure(service.Starting, r, err), unrun
	}
	return nil, nil
}

// Monitor checks a running service. It returns the first failure, or nil.
func (m *Machine) Monitor(ctx context.Context, h Holder, s *service.Spec) *service.Failure {
	_, f := m.Health(ctx, h, s)
	return f
}

// Health is like Monitor, but also describes the resources that work but report that they are
// degraded.
func (m *Machine) Health(ctx context.Context, h Holder, s *service.Spec) (degraded []string, f *service.Failure) {
	c, f := m.Examine(ctx, h, s)
	return c.Degraded, f
}

// Condition describes a service that has passed a check.
type Condition struct {
	// Degraded describes what needs attention although a restart would not cure it.
	Degraded []string
	// Filesystems has the service's writable filesystems.
	Filesystems []Space
}

// Examine is like Health, but also returns the space of the service's filesystems.
func (m *Machine) Examine(ctx context.Context, h Holder, s *service.Spec) (c Condition, f *service.Failure) {
	hasDatabase := len(s.DatabaseNames()) > 0
	for _, r := range ordered(s.Resources, "") {
		j := newJob(s, r, h)
		j.degraded = &c.Degraded
		k, err := kindOf(r)
		if err == nil {
			err = k.monitor(ctx, m, j)
		}
		if err != nil {
			return Condition{}, failure(service.Started, r, err)
		}
		if leavesService(s, r) { // An earlier release has started the resource.
			j.degrade("the next start will fail, because %v", errLinkedMountPoint)
		}
		dir := j.measuredDir()
		if dir == "" {
			continue
		}
		if space, known := j.measure(ctx, dir, hasDatabase); known {
			c.Filesystems = append(c.Filesystems, space)
			if text := space.warning(); text != "" {
				j.degrade("%s", text)
			}
		}
	}
	return c, nil
}

// Stop runs the stop action of every resource in reverse order, and continues after errors. The
// returned errors are meant for this node's log.
func (m *Machine) Stop(ctx context.Context, h Holder, s *service.Spec) error {
	var errs []error
	for _, r := range slices.Backward(ordered(s.Resources, "")) {
		k, err := kindOf(r)
		switch {
		case err != nil:
		case leavesService(s, r):
			err = m.clearLinked(ctx, r, false)
		case r.IsDatabase():
			err = k.stop(ctx, m, newJob(s, r, h))
		default:
			err = k.stop(ctx, m, job{placed: r, service: s.Name, supervisor: h})
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("stop %s: %w", label(r), err))
		}
	}
	return errors.Join(errs...)
}

// Clear removes the addresses, mounts and volumes that a service has left after all its processes
// are gone. It returns a failure for the first one that it cannot remove. late means that another
// node may own the service by now, so Clear does not wait for a clean release.
func (m *Machine) Clear(ctx context.Context, s *service.Spec, late bool) *service.Failure {
	var first *service.Failure
	for _, r := range slices.Backward(ordered(s.Resources, "")) {
		k, err := kindOf(r)
		if err != nil {
			continue // it never started
		}
		if leavesService(s, r) {
			err = m.clearLinked(ctx, r, late)
		} else if n, ok := k.(native); ok {
			err = n.clear(ctx, m, r, late)
		}
		if err != nil && first == nil {
			first = failure(service.Stuck, r, err)
		}
	}
	return first
}

func need(r placed, names ...string) error {
	for _, n := range names {
		if r.Params[n] == "" {
			return fmt.Errorf("%s needs the parameter %s", label(r), n)
		}
	}
	return nil
}

func absolute(r placed, name string) error {
	if p := r.Params[name]; !filepath.IsAbs(p) || filepath.Clean(p) != p {
		return fmt.Errorf("%s: invalid %s %q: must be an absolute path without '.', '..' or extra slashes", label(r), name, p)
	}
	return nil
}
