// Package resource does on a machine what a service is made of: it starts its resources in
// their order, checks them, and stops them. Addresses, filesystems and volumes are its own;
// the rest are programs of others, OCF agents and init scripts, which run unchanged and are not
// believed: a service has stopped when nothing of it is left (Left), whatever they say.
//
// Programs run in the service's holder (service/hold).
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
	"github.com/blockhouse-san/blockhouse/service/hold"
)

// Holder runs programs of a service; hold.Holder is one, and says what each does.
type Holder interface {
	Run(ctx context.Context, timeout time.Duration, env []string, args ...string) (hold.Result, error)
	Serve(ctx context.Context, s hold.Server) error
	Await(ctx context.Context, server string, limit time.Duration) (hold.Result, error)
	Quit(ctx context.Context, server string, limit time.Duration) (hold.Result, error)
}

// Disk is a volume as a service wants it on its machine.
type Disk struct {
	Volume  string
	Mount   string // the folder on which its filesystem is mounted; "": nowhere
	Options string // of mount(8)
	Mkfs    string // the filesystem that an empty volume gets; "": none
	Shared  bool   // other machines may have it, too
}

// Disks brings volumes of the cluster to this machine.
type Disks interface {
	// Attach may be repeated, also for a volume that is attached and gets a mount only now.
	Attach(ctx context.Context, d Disk) error
	// Detach unmounts it and takes it away; one that is not attached is no error. With force what was not
	// written yet is lost.
	Detach(ctx context.Context, volume string, force bool) error
	Attached(volume string) (bool, error)
}

// Addresses puts IP addresses on this machine.
type Addresses interface {
	Take(ctx context.Context, a netip.Addr) error
	Has(a netip.Addr) (bool, error)
	Drop(a netip.Addr) error   // that Take put there
	Remove(a netip.Addr) error // whoever put it there
}

// Machine is where services run.
type Machine struct {
	OCF       string // the folder of OCF: /usr/lib/ocf
	Addresses Addresses
	Disks     Disks  // nil: volumes cannot be resources here
	Path      string // where programs are looked for; "": as Debian has them
	// DiskLacks are the packages that are missing for volumes, and for making that filesystem; nil: none.
	DiskLacks func(mkfs string) []string

	// MountGFS2 mounts a GFS2 filesystem on a disk that is not a volume, with the admission checks
	// and errors=panic. If it is nil, mount(8) mounts the filesystem like any other.
	MountGFS2 func(ctx context.Context, device, dir, options string) error

	// Log receives the events that an administrator may need to know of. It may be nil.
	Log func(event string, fields ...zap.Field)

	metadata sync.Map // the end of what each agent says of itself
}

// Here is this machine, without volumes.
func Here() *Machine { return &Machine{OCF: "/usr/lib/ocf", Addresses: network{}} }

func (m *Machine) path() string { return cmp.Or(m.Path, path) }

func (m *Machine) log(event string, fields ...zap.Field) {
	if m.Log != nil {
		m.Log(event, fields...)
	}
}

// errStopped is what a check says of a resource that does not run.
var errStopped = errors.New("it does not run")

// hardError is a failure that the machine as it is cannot help: a program is missing.
type hardError struct{ error }

func (e hardError) Unwrap() error { return e.error }

// kind is a type of resource.
type kind interface {
	// check says what is missing in a configuration.
	check(r placed) error
	start(ctx context.Context, m *Machine, j job) error
	// monitor is nil if it runs, errStopped if not, and else why it is not well.
	monitor(ctx context.Context, m *Machine, j job) error
	stop(ctx context.Context, m *Machine, j job) error
}

// native is a kind of which we can see whether anything is left.
type native interface {
	// clear takes away what is left, without a holder; an error says what stays. late: the service is
	// another node's by now, and what was not written yet is lost.
	clear(ctx context.Context, m *Machine, r placed, late bool) error
}

// needy is a kind that needs packages of the distribution.
type needy interface {
	lacks(m *Machine, r placed) (packages []string)
}

// Lacks are the packages that a service needs and this machine does not have.
func (m *Machine) Lacks(s *service.Spec) (packages []string) {
	for _, r := range ordered(s.Resources, "") {
		if k, err := kindOf(r); err == nil {
			if n, ok := k.(needy); ok {
				packages = append(packages, n.lacks(m, r)...)
			}
		}
	}
	slices.Sort(packages)
	return slices.Compact(packages)
}

// job is a resource of a service that runs.
type job struct {
	placed
	service string
	holder  Holder
	mounts  []string // of a start: the mount points of the whole service
	// degraded collects, during a check, the agents' reports of conditions that are not failures.
	degraded *[]string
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
	case "mariadb":
		return mariadb, nil
	case "mysql":
		return mysql, nil
	}
	if a, ok := agentOf(r.Type); ok {
		return a, nil
	}
	return nil, fmt.Errorf("resource %s: type %q is not known: ip, fs, volume, mariadb, mysql, script and "+
		"ocf:PROVIDER:AGENT are", r.Name, r.Type)
}

// Check looks for what is wrong in a configuration, whatever the machine.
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

// Contained tells whether everything that a service runs stays in its cgroup: programs of others may start
// theirs elsewhere.
func Contained(s *service.Spec) bool {
	return !slices.ContainsFunc(ordered(s.Resources, ""), func(r placed) bool {
		return !slices.Contains([]string{"ip", "fs", "volume", "mariadb", "mysql"}, r.Type)
	})
}

// AddressesOf are those of a service: they go as soon as the node's lease is over.
func AddressesOf(s *service.Spec) (out []netip.Addr) {
	for _, r := range ordered(s.Resources, "") {
		if a, err := addressOf(r); r.Type == "ip" && err == nil {
			out = append(out, a)
		}
	}
	return out
}

// Announce announces the addresses of a service again, because the first announcement may be lost.
func (m *Machine) Announce(s *service.Spec) error {
	var errs []error
	for a, network := range m.links(s) {
		errs = append(errs, network.Announce(a))
	}
	return errors.Join(errs...)
}

func failure(during service.Phase, r placed, err error) *service.Failure {
	var hard hardError
	return &service.Failure{During: during, Resource: label(r), Why: service.Short(r.mask(err.Error())), Hard: errors.As(err, &hard)}
}

// Start starts a service. What has started before a failure is for Stop.
func (m *Machine) Start(ctx context.Context, h Holder, s *service.Spec) *service.Failure {
	f, _ := m.Try(ctx, h, s)
	return f
}

// Try is Start. With a failure it names the scripts and agents that cannot be executed, and whose start it never ran:
// they cannot be asked what is left of them, and have left nothing.
func (m *Machine) Try(ctx context.Context, h Holder, s *service.Spec) (f *service.Failure, unrun []string) {
	return m.TryPart(ctx, h, s, s)
}

// TryPart is Try for the part of a service that Changed has returned. The rest already runs.
func (m *Machine) TryPart(ctx context.Context, h Holder, s, part *service.Spec) (f *service.Failure, unrun []string) {
	all := ordered(part.Resources, "")
	for i, r := range all {
		k, err := kindOf(r)
		if err == nil {
			err = k.start(ctx, m, job{placed: r, service: s.Name, holder: h, mounts: mountPoints(s)})
		} else {
			err = hardError{err}
		}
		if err == nil {
			continue
		}
		if errors.As(err, new(unrunError)) {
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

// Monitor checks a service that runs.
func (m *Machine) Monitor(ctx context.Context, h Holder, s *service.Spec) *service.Failure {
	_, f := m.Health(ctx, h, s)
	return f
}

// Health is Monitor that also describes the resources that work but report that they are degraded.
func (m *Machine) Health(ctx context.Context, h Holder, s *service.Spec) (degraded []string, f *service.Failure) {
	for _, r := range ordered(s.Resources, "") {
		k, err := kindOf(r)
		if err == nil {
			err = k.monitor(ctx, m, job{placed: r, service: s.Name, holder: h, degraded: &degraded})
		}
		if err != nil {
			return nil, failure(service.Started, r, err)
		}
	}
	return degraded, nil
}

// Stop asks every resource to stop, the last one first. It goes on whatever they answer; what
// they answered is for the log of this machine.
func (m *Machine) Stop(ctx context.Context, h Holder, s *service.Spec) error {
	var errs []error
	for _, r := range slices.Backward(ordered(s.Resources, "")) {
		k, err := kindOf(r)
		if err == nil {
			err = k.stop(ctx, m, job{placed: r, service: s.Name, holder: h})
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("stop %s: %w", label(r), err))
		}
	}
	return errors.Join(errs...)
}

// Clear takes away what is left of a service when no process of it lives any more: addresses,
// mounts, volumes. The failure says what cannot be taken away. late: the service is another node's by
// now, and nothing of it is waited for.
func (m *Machine) Clear(ctx context.Context, s *service.Spec, late bool) *service.Failure {
	var first *service.Failure
	for _, r := range slices.Backward(ordered(s.Resources, "")) {
		k, err := kindOf(r)
		if err != nil {
			continue // it never started
		}
		if n, ok := k.(native); ok {
			if err := n.clear(ctx, m, r, late); err != nil && first == nil {
				first = failure(service.Stuck, r, err)
			}
		}
	}
	return first
}

func need(r placed, names ...string) error {
	for _, n := range names {
		if r.Params[n] == "" {
			return fmt.Errorf("%s needs %s", label(r), n)
		}
	}
	return nil
}

func absolute(r placed, name string) error {
	if p := r.Params[name]; !filepath.IsAbs(p) || filepath.Clean(p) != p {
		return fmt.Errorf("%s: %s %q is not a plain path from /", label(r), name, p)
	}
	return nil
}
