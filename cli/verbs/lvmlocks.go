package verbs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// lvmStatus describes whether LVM2 on this host uses cluster locks.
type lvmStatus struct {
	Enabled bool     `json:"enabled"` // in lvm.conf
	Serving bool     `json:"serving"` // clusterd responds
	Config  string   `json:"config"`
	Cluster string   `json:"cluster,omitempty"`
	Groups  []string `json:"groups"` // groups started on this host
	Problem string   `json:"problem,omitempty"`
}

// lvmLock describes a lock that LVM2 holds or waits for.
type lvmLock struct {
	Group  string    `json:"group,omitempty"`  // empty for the global lock
	Volume string    `json:"volume,omitempty"` // empty for the group's metadata lock
	UUID   string    `json:"uuid,omitempty"`
	Mode   string    `json:"mode,omitempty"`  // the held mode
	Wants  string    `json:"wants,omitempty"` // the requested mode
	Node   string    `json:"node"`
	What   string    `json:"command,omitempty"` // the command that took the lock, with its PID
	Since  time.Time `json:"since"`
}

func (a *app) lvmConf() string { return filepath.Join(lockd.Dir(a.Env), lockd.ConfName) }

// lvmListing queries the clusterd of this host for its LVM2 groups and locks.
func (a *app) lvmListing(ctx context.Context) (lockd.Listing, error) {
	if a.addr != "" {
		return lockd.Listing{}, usagef("", "--addr is not supported for LVM2 locks; run the command on the host itself")
	}
	l, err := lockd.List(ctx, lockd.SocketPath(a.Env))
	switch {
	case err == nil:
		return l, nil
	case errors.Is(err, lockd.ErrNotOurs):
		return l, api.Errorf(api.CodeRefused, "systemctl disable --now lvmlockd", "%v", err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		next := "systemctl status clusterd"
		if b, _ := textfile.ReadFile(a.lvmConf(), textfile.MaxConfig); !lockd.On(string(b)) {
			next = "clusteradm lvm enable"
		}
		return l, api.Errorf(api.CodeUnreachable, next, "clusterd is not providing LVM2 locks on this host")
	}
	return l, err
}

// lvmChange prints the lines of lvm.conf that will change, and then rewrites the file unless try is
// set.
func (a *app) lvmChange(path string, f func(string) string, try bool) (changed bool, err error) {
	before, after, err := lockd.Change(path, f, true)
	if err != nil || len(before)+len(after) == 0 {
		return false, err
	}
	fmt.Fprintln(a.Err, path+":")
	for _, l := range before {
		if l != "" {
			fmt.Fprintln(a.Err, "- "+clean(l))
		}
	}
	for _, l := range after {
		if l != "" {
			fmt.Fprintln(a.Err, "+ "+clean(l))
		}
	}
	if !try {
		_, _, err = lockd.Change(path, f, false)
	}
	return true, err
}

// lvmEnable configures LVM2 on this host to use cluster locks.
func (a *app) lvmEnable(ctx context.Context, path string, try bool) error {
	dir := filepath.Dir(path)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return api.Errorf(api.CodeNotFound, distro.Local().Install("lvm2"),
			"lvm enable: %s does not exist, so LVM2 is not installed", dir)
	}
	if was := lockd.Local(dir); was != "" {
		return api.Errorf(api.CodeRefused, "remove that line", "lvm enable: %s contains %q, which overrides lvm.conf",
			filepath.Join(dir, "lvmlocal.conf"), was)
	}
	l, err := a.lvmListing(ctx)
	if err != nil && api.AsError(err).Code != api.CodeUnreachable {
		return err
	}
	changed, err := a.lvmChange(path, lockd.SwitchOn, try)
	if err != nil || try {
		return err
	}

	// clusterd reads the file every second. The loop counts requests, so a slow host gets more
	// time.
	if l.Cluster == "" {
		tries := 0
		l, _ = poll.Until(ctx, poll.Loop{Interval: 100 * time.Millisecond, Patience: 5 * time.Second}, a.lvmListing,
			func(l lockd.Listing) (bool, error) {
				tries++
				return l.Cluster != "" || tries > 50, nil
			})
	}
	if l.Cluster == "" {
		a.warn("clusterd is not providing locks yet: this host must be a member of a cluster (see clusteradm status)")
	}
	text := "LVM2 now uses the cluster's locks; create a shared volume group with vgcreate --shared, " +
		"and start it on the other hosts with vgchange --lockstart"
	if !changed {
		text = "LVM2 already uses the cluster's locks"
	}
	return a.printDone(api.Done{}, text)
}

// lvmDisable undoes lvmEnable. It refuses while a shared group is started, because active volumes
// would silently lose their locks.
func (a *app) lvmDisable(ctx context.Context, path string, try bool) error {
	l, err := a.lvmListing(ctx)
	if err == nil && len(l.Groups) > 0 && !try {
		name := l.Groups[0].Name
		return api.Errorf(api.CodeRefused, fmt.Sprintf("%s && %s", advice.Shell("vgchange -an %s", name),
			advice.Shell("vgchange --lockstop %s", name)),
			"lvm disable: the shared volume group %s is started on this host", name)
	}
	changed, err := a.lvmChange(path, lockd.SwitchOff, try)
	if err != nil || try {
		return err
	}
	if !changed {
		return a.printDone(api.Done{}, "LVM2 does not use the cluster's locks")
	}
	return a.printDone(api.Done{}, "LVM2 no longer uses the cluster's locks")
}

func (a *app) lvmStatus(ctx context.Context) lvmStatus {
	st := lvmStatus{Config: a.lvmConf(), Groups: []string{}}
	b, err := textfile.ReadFile(st.Config, textfile.MaxConfig)
	st.Enabled = lockd.On(string(b))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		st.Problem = err.Error()
	}
	l, err := a.lvmListing(ctx)
	if err == nil {
		st.Serving, st.Cluster = true, l.Cluster
		for _, g := range l.Groups {
			st.Groups = append(st.Groups, g.Name)
		}
	} else if st.Enabled {
		st.Problem = err.Error()
	}
	if was := lockd.Local(filepath.Dir(st.Config)); st.Enabled && was != "" {
		st.Problem = fmt.Sprintf("lvmlocal.conf contains %q, which overrides lvm.conf", was)
	}
	return st
}

// lvmLocks returns the locks of the groups that are started on this host.
func lvmLocks(l lockd.Listing) (out []lvmLock) {
	for _, u := range l.Locks {
		x := lvmLock{Group: u.Group, Mode: modeName(u.Held), Node: u.Node, What: u.Note, Since: u.Since}
		if u.Wants != dlm.None {
			x.Wants = u.Wants.String()
		}
		if u.Volume() {
			x.UUID = u.Resource
			if name, what, ok := strings.Cut(u.Note, ": "); ok {
				x.Volume, x.What = name, what
			}
		}
		out = append(out, x)
	}
	return out
}

func init() { noun((*app).lvmHostCmd) }

func (a *app) lvmHostCmd() *cobra.Command {
	var try bool
	enable := a.verb("enable", "Configure LVM2 on this host to use the cluster's locks",
		func(ctx context.Context, _ []string) error {
			return a.lvmEnable(ctx, a.lvmConf(), try)
		})
	enable.Long = `Configure LVM2 on this host to use the cluster's locks for volume groups on
shared disks. Neither lvmlockd nor corosync is needed. The command changes one
line of lvm.conf and prints the change.`
	disable := a.verb("disable", "Configure LVM2 on this host to stop using the cluster's locks",
		func(ctx context.Context, _ []string) error {
			return a.lvmDisable(ctx, a.lvmConf(), try)
		})
	for _, c := range []*cobra.Command{enable, disable} {
		c.Flags().BoolVar(&try, "dry-run", false, "show the changes without applying them")
	}

	status := a.verb("status", "Show whether LVM2 on this host uses the cluster's locks",
		func(ctx context.Context, _ []string) error {
			return printOne(a, a.lvmStatus(ctx), view[lvmStatus]{
				kind: "LVMStatus",
				name: func(s lvmStatus) string { return s.Config },
				cols: []col[lvmStatus]{
					{head: "ENABLED", cell: func(s lvmStatus) string { return yesNo(s.Enabled) + " (" + s.Config + ")" }},
					{head: "SERVING", cell: func(s lvmStatus) string { return yesNo(s.Serving) }},
					{head: "GROUPS", cell: func(s lvmStatus) string { return join(s.Groups) }},
					{head: "PROBLEM", cell: func(s lvmStatus) string { return dash(s.Problem) }},
				},
			})
		})
	locks := a.verb("locks", "List the locks on shared volume groups and logical volumes",
		func(ctx context.Context, _ []string) error {
			l, err := a.lvmListing(ctx)
			if err != nil {
				return err
			}
			return printList(a, api.List[lvmLock]{Items: lvmLocks(l)}, view[lvmLock]{
				kind: "VolumeLock",
				name: func(l lvmLock) string { return strings.TrimSuffix(l.Group+"/"+l.Volume, "/") },
				cols: []col[lvmLock]{
					{head: "GROUP", cell: func(l lvmLock) string { return dash(l.Group) }},
					{head: "VOLUME", cell: func(l lvmLock) string { return dash(l.Volume) }},
					{head: "MODE", cell: func(l lvmLock) string { return dash(l.Mode) }},
					{head: "REQUESTED", cell: func(l lvmLock) string { return dash(l.Wants) }},
					{head: "NODE", cell: func(l lvmLock) string { return l.Node }},
					{head: "DURATION", right: true, cell: func(l lvmLock) string { return a.ago(l.Since) }},
					{head: "COMMAND", cell: func(l lvmLock) string { return dash(l.What) }},
					{head: "UUID", wide: true, cell: func(l lvmLock) string { return dash(l.UUID) }},
				},
			})
		})
	locks.Long = `List the locks of the shared volume groups that are started on this host.

For a logical volume, EX means that it is active exclusively on that node, and
PR means that other nodes may activate it too. A lock without a volume belongs
to a command that is reading (PR) or changing (EX) the volume group.`
	return a.group(&cobra.Command{Use: "lvm", Short: "Manage cluster locking for LVM2 on this host"}, enable, disable,
		status, locks)
}

// LVMConfMain implements the compatibility command lvmconf, which was used to prepare hosts for
// clvmd.
func LVMConfMain(ctx context.Context, args []string, o IO) int {
	a := newApp("lvmconf", o)
	defer a.close()
	given := args
	path, do := a.lvmConf(), (func(context.Context, string, bool) error)(nil)
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		switch arg {
		case "--enable-cluster":
			do = a.lvmEnable
		case "--disable-cluster":
			do = a.lvmDisable
		case "--services", "--startstopservices", "--mirrorservice": // ignored, because clusterd is the only service
		case "--file":
			if len(args) == 0 {
				return a.finish(ctx, usagef("", "--file needs the path of lvm.conf"), given)
			}
			path, args = args[0], args[1:]
		default:
			return a.finish(ctx,
				usagef("lvmconf --enable-cluster",
					"unknown option %s: the supported options are --enable-cluster, --disable-cluster and --file PATH",
					arg), given)
		}
	}
	if do == nil {
		return a.finish(ctx, usagef("lvmconf --enable-cluster", "--enable-cluster or --disable-cluster is required"), given)
	}
	return a.finish(ctx, do(ctx, path, false), given)
}
