package gfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/tool"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// Exit statuses of mount(8).
const (
	mountUsage = 1
	mountFail  = 32
)

// refusal is an error that holds the reason for refusing an operation and the command to run next.
type refusal struct{ why, next string }

func (r *refusal) Error() string { return r.why + "\nnext: " + r.next }

func refuse(next, format string, x ...any) error { return &refusal{fmt.Sprintf(format, x...), next} }

const mountHelp = `Usage: %s DEVICE DIRECTORY [-fnsvh] [-o OPTIONS]

mount(8) runs this helper for mount -t gfs and mount -t gfs2. It accepts GFS1 and GFS2
options, checks that this host may currently mount a cluster filesystem, and mounts it
with the kernel's gfs2 driver. To bypass the helper, use mount -i -t gfs2.

Without quorum, lockproto=lock_nolock needs the option even-if-mounted, which confirms
that no node uses the device. On a host of a corosync cluster, where dlm_controld runs,
the helper checks nothing.
`

// mountHelper implements /sbin/mount.gfs and /sbin/mount.gfs2. The calling convention is described
// in mount(8), under EXTERNAL HELPERS.
func (a *App) mountHelper(ctx context.Context, name string, args []string) int {
	opts, err := parseOptions(name, "fnsvhVrwo:t:N:", args)
	if err != nil {
		fmt.Fprintf(a.Err, "%v\n"+mountHelp, err, name)
		return mountUsage
	}
	var paths, text []string
	fake, sloppy, verbose := false, false, false
	for _, o := range opts {
		switch o.Short {
		case 'h':
			fmt.Fprintf(a.Out, mountHelp, name)
			return 0
		case 'V':
			fmt.Fprintf(a.Out, "%s %s\n", name, version.String())
			return 0
		case 'f':
			fake = true
		case 's':
			sloppy = true
		case 'v':
			verbose = true
		case 'r':
			text = append(text, "ro")
		case 'w':
			text = append(text, "rw")
		case 'o':
			text = append(text, o.Arg)
		case 'N':
			fmt.Fprintf(a.Err, "%s: -N is not supported; run mount inside the namespace instead: "+
				"nsenter --mount=%s mount ...\n", name, o.Arg)
			return mountUsage
		case 0:
			paths = append(paths, o.Arg)
		}
	}
	if len(paths) != 2 {
		fmt.Fprintf(a.Err, mountHelp, name)
		return mountUsage
	}
	if name == "mount.gfs2" && a.foreignLocks != nil && a.foreignLocks() {
		return a.mountForeign(ctx, args)
	}
	options := strings.Split(strings.Join(text, ","), ",")
	a.confirmed = a.confirmed || slices.Contains(options, evenMounted)
	options = slices.DeleteFunc(options, func(o string) bool { return o == evenMounted })
	m, err := tool.ParseMountArgs(strings.Join(options, ","), sloppy)
	if err != nil {
		fmt.Fprintf(a.Err, "%s: %v\n", name, err)
		return mountUsage
	}
	if err := a.mountFS(ctx, paths[0], paths[1], m, fake, func(format string, x ...any) {
		if verbose || !strings.HasPrefix(format, "v:") {
			fmt.Fprintf(a.Err, name+": "+strings.TrimPrefix(format, "v:")+"\n", x...)
		}
	}); err != nil {
		fmt.Fprintf(a.Err, "%s: %s\n", name, strings.ReplaceAll(err.Error(), "--"+evenMounted, "-o "+evenMounted))
		return mountFail
	}
	return 0
}

// mountForeign passes a mount to the kernel unchanged, because other software controls this host's locks.
func (a *App) mountForeign(ctx context.Context, args []string) int {
	// mount(8) runs its helpers without a PATH.
	r, err := run.Program{Args: append([]string{"/bin/mount", "-i", "-t", "gfs2"}, args...), Stdout: a.Out, Stderr: a.Err,
		KeepLocale: true}.Run(ctx)
	if r.Exit < 0 {
		fmt.Fprintf(a.Err, "mount.gfs2: run mount: %v\n", err)
		return mountFail
	}
	return r.Exit
}

// dlmWaitTimeout is how long a mount waits for a newly started clusterd to take control of the
// kernel's lock manager.
const dlmWaitTimeout = 10 * time.Second

func (a *App) mountFS(ctx context.Context, dev, dir string, m tool.MountArgs, fake bool,
	say func(format string, x ...any)) (err error) {
	text, done, err := tool.TakeMargs(a.RunDir)
	if err != nil {
		return fmt.Errorf("read the arguments of gfs_tool margs: %w", err)
	}
	mounted := false
	defer func() { err = errors.Join(err, done(mounted)) }()
	if text != "" {
		left, err := tool.ParseMountArgs(text, false)
		if err != nil {
			return fmt.Errorf("arguments saved by gfs_tool margs: %w", err)
		}
		say("v:using the arguments saved by gfs_tool margs: %s", text)
		m.Override(left)
	}
	for _, n := range m.Notes {
		say("%s", n)
	}
	var shared sharedMount
	if m.Flags&unix.MS_REMOUNT == 0 {
		c, err := a.mayMount(ctx, dev, &m, &shared, say)
		if err != nil {
			return err
		}
		defer c.leaveToMount()
	}
	say("v:mount %s on %s, flags %#x, options %q", dev, dir, m.Flags, m.Data())
	if fake {
		return nil
	}
	for end := time.Now().Add(dlmWaitTimeout); ; {
		err := a.Mount(dev, dir, "gfs2", m.Flags, m.Data())
		if err == nil {
			break
		}
		// While GFS2 waits for the other nodes, any signal aborts the mount, and the call is not
		// restarted. That includes the signals that the Go runtime sends to its own threads, so
		// retry on EINTR. A signal that is meant to stop the command cancels ctx.
		again := errors.Is(err, unix.EINTR) || dlmNotReady(err) && time.Now().Before(end)
		if !again || (env.Real{}).Sleep(ctx, 100*time.Millisecond) != nil {
			return mountError(dev, dir, err)
		}
	}
	if shared.table != "" {
		err = a.checkAfter(ctx, &shared, dir, say)
	}
	mounted = err == nil
	return err
}

// dlmNotReady reports whether err means that the kernel's lock manager is waiting for clusterd.
// Either it does not know this node's address yet, or no process has its monitor device open.
func dlmNotReady(err error) bool {
	return errors.Is(err, unix.ENOTCONN) || errors.Is(err, unix.EUNATCH)
}

// mayMount validates the filesystem's superblock and claims the disk. For a cluster filesystem, it
// also checks whether this node may mount it now, and fills in shared.
func (a *App) mayMount(ctx context.Context, dev string, m *tool.MountArgs, shared *sharedMount,
	say func(format string, x ...any)) (*claim, error) {
	fi, err := os.Stat(dev)
	if err != nil {
		return nil, errors.New(pathText(dev, err))
	}
	if fi.Mode().IsRegular() {
		return nil, refuse(advice.Shell("mount -o loop %s DIRECTORY", dev), "%s is a file, not a block device", dev)
	}
	d, err := a.open(ctx, dev, false)
	if err != nil {
		return nil, errors.New(pathText(dev, err))
	}
	q, use := a.describeDisk(dev, d, api.ClaimSoleMount)
	sb, err := tool.ReadSuper(d)
	if err := errors.Join(err, d.Close()); err != nil {
		return nil, fmt.Errorf("%s: %w", dev, err)
	}
	if sb.FSFormat == ondisk.FormatFS1 {
		return nil, refuse("gfs2_convert "+dev, "%s is a GFS1 filesystem, which current kernels cannot mount", dev)
	}
	pick := func(opt string, field []byte) string {
		if v := m.Opts[opt]; v != "" {
			return v
		}
		return ondisk.CString(field)
	}
	proto, table := pick("lockproto", sb.LockProto[:]), pick("locktable", sb.LockTable[:])
	_, spectator := m.Opts["spectator"]
	_, norecovery := m.Opts["norecovery"]
	if proto != "lock_dlm" {
		// Even a read-only mount replays the journals, unless it is a spectator or the device is read-only.
		if spectator || norecovery || diskclaim.Identify(dev).ReadOnly {
			return &claim{}, nil
		}
		if m.Flags&unix.MS_RDONLY == 0 { // a read-only mount may rescue files from a truncated image
			if _, err := a.checkSize(ctx, dev); err != nil {
				return nil, err
			}
		}
		return a.takeClaim(ctx, q, use)
	}
	*shared = sharedMount{device: dev, table: table, spectator: spectator || norecovery}
	if err := a.awaitJoin(ctx, shared, say); err != nil {
		return nil, err
	}
	if err := a.checkBefore(ctx, shared); err != nil {
		return nil, err
	}
	// Default to errors=panic (SAFETY §5.8). The option debug also panics, and the kernel rejects it
	// together with errors=.
	if _, debug := m.Opts["debug"]; m.Opts["errors"] == "" && !debug {
		m.Opts["errors"] = "panic"
	}
	if m.Opts["errors"] == "withdraw" {
		say("errors=withdraw: after a filesystem error, this host is immediately evicted from the cluster and " +
			"fenced, and you must reboot it")
	}
	q.Kind, q.Table = api.ClaimSharedMount, table
	return a.takeClaim(ctx, q, diskUse{clustered: true})
}

// passing marks a refusal that ends without an operator, as during the start of a cluster.
type passing struct{ error }

// awaitJoin is like mayJoin, but in a mount unit it waits while the refusal may pass, because systemd would
// give up the mount and the applications that need it. The timeout of the unit ends the wait.
func (a *App) awaitJoin(ctx context.Context, m *sharedMount, say func(format string, x ...any)) error {
	for told := false; ; told = true {
		err := a.mayJoin(ctx, m)
		if !errors.As(err, new(passing)) || !a.patient {
			return err
		}
		if !told {
			say("waiting, because %v", err)
		}
		if (env.Real{}).Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// mayJoin checks with clusterd whether this node may mount a filesystem with this lock table.
// Without this check, the filesystem could hang or two clusters could write to it. It sets m.node.
func (a *App) mayJoin(ctx context.Context, m *sharedMount) error {
	dev, table := m.device, m.table
	cluster, _, ok := strings.Cut(table, ":")
	if !ok {
		return refuse(advice.Shell("tunegfs2 -o locktable=CLUSTER:NAME %s", dev),
			"%s has the lock table %q, which does not contain a cluster name", dev, table)
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	st, err := a.Status(ctx)
	if err != nil {
		return passing{refuse("systemctl start clusterd; in a corosync cluster, start dlm_controld",
			"%s belongs to cluster %s, but clusterd on this host does not respond: %v", dev, cluster, err)}
	}
	if st.Health == api.HealthUninit {
		return refuse("clusteradm join HOST:PORT", "%s belongs to cluster %s, but this host has not joined a cluster",
			dev, cluster)
	}
	if st.Cluster != cluster {
		return refuse(advice.Shell("tunegfs2 -L %s:NAME %s", st.Cluster, dev),
			"%s belongs to cluster %s, but this host is in cluster %s; "+
				"if no host in %s still uses the filesystem, change its lock table", dev, cluster, st.Cluster, cluster)
	}
	if st.Stale || !st.Quorum.Quorate {
		return passing{refuse("clusteradm quorum show",
			"cluster %s has no quorum on this host, so it is unknown which other nodes write to %s", cluster, dev)}
	}
	state := api.NodeUnknown
	for _, n := range st.Nodes {
		if n.Name == st.Node {
			state = n.State
		}
	}
	if state != api.NodeOnline {
		return passing{refuse(advice.Run("node show %s", st.Node), "this host (%s) is %s in cluster %s, but must be online",
			st.Node, state, cluster)}
	}
	m.node = st.Node
	if len(st.Fences) > 0 {
		f := st.Fences[0]
		return passing{refuse("clusteradm fence list",
			"node %s is lost and not yet fenced, so it may still write to %s; fencing is waiting for %s", f.Node, dev,
			f.Waiting)}
	}
	a.warnInitiators(&st)
	return nil
}

func mountError(dev, dir string, err error) error {
	var no syscall.Errno
	if !errors.As(err, &no) {
		return err
	}
	at := fmt.Sprintf("mount %s on %s: %s", dev, dir, strerror(no))
	switch no {
	case unix.ENODEV:
		return refuse("modprobe gfs2", "%s: the gfs2 kernel module is not available", at)
	case unix.EUSERS:
		return refuse("gfs2_jadd -j 1 DIRECTORY, on a node that has the filesystem mounted",
			"%s: every journal is in use by another node", at)
	case unix.EBUSY:
		return refuse("findmnt "+dev, "%s: the filesystem is already mounted, or the directory or the disk is in use", at)
	case unix.EEXIST:
		return refuse("clusteradm fs adopt VOLUME --mount DIRECTORY", "%s: this host has another disk mounted with the same lock table", at)
	case unix.EPERM, unix.ENOENT, unix.ENOTDIR, unix.EACCES:
		return errors.New(at)
	case unix.ENOTCONN, unix.EUNATCH, unix.ECONNREFUSED:
		return refuse("clusteradm status", "%s: no daemon is controlling the kernel's lock manager (DLM) on this host", at)
	}
	return refuse("dmesg | grep -i gfs2", "%s", at)
}

// socket returns the path of the local clusterd's socket.
func socket() string {
	if s := os.Getenv("BLOCKHOUSE_SOCKET"); s != "" {
		return s
	}
	return "/run/blockhouse/clusterd.sock"
}

// clusterStatus requests the cluster status from the local clusterd.
func clusterStatus(ctx context.Context) (api.Status, error) {
	c := api.Dial(socket())
	defer c.Close()
	return api.HostStatus(ctx, c)
}

// margs saves arguments for the next mount on this host, as the GFS1 kernel module did.
func (g *gfsTool) margs() error {
	if len(g.args) != 1 {
		return errUsage
	}
	if _, err := tool.ParseMountArgs(g.args[0], false); err != nil {
		return err
	}
	return tool.SaveMargs(g.RunDir, g.args[0])
}
