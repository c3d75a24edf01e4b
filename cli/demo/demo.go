package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/BurntSushi/toml"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// Demo is a demo cluster stored in one directory.
type Demo struct {
	Dir        string // absolute
	Clusteradm string // absolute paths of the binaries
	Clusterd   string
	Mkfs       string
	Out, Err   io.Writer // Out receives results, Err progress messages
}

// DefaultDir returns the demo directory to use if the user does not specify one.
func DefaultDir(env func(string) string) (string, error) {
	if d := env("XDG_DATA_HOME"); filepath.IsAbs(d) {
		return filepath.Join(d, "blockhouse-demo"), nil
	}
	home := env("HOME")
	if home == "" {
		return "", api.Errorf(api.CodeUsage, "clusteradm demo up --dir DIR",
			"demo: cannot choose a directory because neither XDG_DATA_HOME nor HOME is set")
	}
	return filepath.Join(home, ".local", "share", "blockhouse-demo"), nil
}

// maxSocket is sizeof(sun_path) minus the terminating NUL (unix(7)).
const maxSocket = 107

// check returns an error if the directory's path is too long for the demo's Unix sockets.
func (d *Demo) check() error {
	// The longest socket path is that of a worker, run/clusterd-storage.sock.
	if n := len(filepath.Join(d.Dir, "n1", "run", "clusterd-storage.sock")); n > maxSocket {
		return api.Errorf(api.CodeUsage, "clusteradm demo up --dir /tmp/blockhouse-demo",
			"demo: the path of directory %s is %d characters too long for Unix sockets", d.Dir, n-maxSocket)
	}
	return nil
}

// Up creates the demo, or restarts the killed nodes of an existing one. If creating the demo fails,
// everything is rolled back.
func (d *Demo) Up(ctx context.Context) error {
	if err := d.check(); err != nil {
		return err
	}
	for name, path := range map[string]string{"clusterd": d.Clusterd, "mkfs-gfs": d.Mkfs} {
		if path == "" {
			return api.Errorf(api.CodeNotFound, "make build",
				"demo up: binary %s not found next to clusteradm or in PATH", name)
		}
	}
	if err := d.checkIsDemoDir(); err != nil {
		return err
	}
	if err := os.MkdirAll(d.Dir, 0o700); err != nil {
		return fmt.Errorf("demo up: %w", err)
	}
	release, err := d.lock(ctx)
	for errors.Is(err, errGone) { // a concurrent "demo down" removed the directory
		if err := os.MkdirAll(d.Dir, 0o700); err != nil {
			return fmt.Errorf("demo up: %w", err)
		}
		release, err = d.lock(ctx)
	}
	if err != nil {
		return err
	}
	defer release()

	st, err := d.load()
	if err != nil {
		return err
	}
	if st != nil && st.Phase == up {
		return d.restartNodes(ctx, st)
	}
	if st != nil {
		d.printf("an earlier \"demo up\" did not complete; removing its files first")
		if err := d.killAll(); err != nil {
			return err
		}
		for _, n := range nodeNames {
			if err := os.RemoveAll(d.node(n)); err != nil {
				return fmt.Errorf("demo up: %w", err)
			}
		}
	}
	st = &state{Phase: starting, Created: time.Now()}
	if err := d.save(st); err != nil {
		return err
	}
	if err := d.build(ctx, st); err != nil {
		return d.undo(err)
	}
	st.Phase = up
	if err := d.save(st); err != nil {
		return d.undo(err)
	}
	return d.show(ctx, st)
}

// checkIsDemoDir returns an error if the directory contains files but is not a demo directory.
func (d *Demo) checkIsDemoDir() error {
	ents, err := os.ReadDir(d.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("demo: %w", err)
	}
	for _, e := range ents {
		if e.Name() == stateFile {
			return nil
		}
	}
	for _, e := range ents {
		if e.Name() != lockFile {
			return api.Errorf(api.CodeConflict, "clusteradm demo up --dir OTHER",
				"demo: %s is not a demo directory: it contains %s", d.Dir, e.Name())
		}
	}
	return nil
}

// build creates the demo from scratch.
func (d *Demo) build(ctx context.Context, st *state) error {
	var err error
	if st.Place, err = chooseAddresses(); err != nil {
		return fmt.Errorf("demo up: %w", err)
	}
	if err := d.save(st); err != nil {
		return err
	}
	d.printf("starting three nodes on %s, %s and %s, with their data in %s", st.Place.addr(0), st.Place.addr(1),
		st.Place.addr(2), d.Dir)
	for i, n := range nodeNames {
		if err := d.configure(st.Place, i); err != nil {
			return err
		}
		if err := d.start(n); err != nil {
			return err
		}
	}
	for _, n := range nodeNames {
		if err := d.waitStatus(ctx, n, "clusterd to respond", func(api.Status) bool { return true }); err != nil {
			return err
		}
	}

	adm := func(node string, args ...string) (string, error) { return d.adm(ctx, node, args...) }
	if _, err := adm("n1", "init", cluster); err != nil {
		return err
	}
	tok, err := adm("n1", "token", "create", "--uses", "2", "--quiet")
	if err != nil {
		return err
	}
	// Pass the token in a file, because every user can see a command line. A person would enter it
	// at a prompt.
	file := filepath.Join(d.node("n1"), "token") // removed along with the demo
	if err := os.WriteFile(file, []byte(tok+"\n"), 0o600); err != nil {
		return fmt.Errorf("demo up: %w", err)
	}
	member := st.Place.addr(0) + ":" + strconv.Itoa(st.Place.Ports.API)
	for _, n := range nodeNames[1:] {
		if _, err := adm(n, "join", member, "--token-file", file); err != nil {
			return err
		}
	}
	if err := os.Remove(file); err != nil {
		return fmt.Errorf("demo up: %w", err)
	}
	if err := d.waitStatus(ctx, "n1", "three voters to be online",
		func(s api.Status) bool { return s.Quorum.Quorate && len(s.Quorum.Online) == 3 }); err != nil {
		return err
	}
	iqn, err := adm("n1", "target", "create", "disks", "-o", "name")
	if err != nil {
		return err
	}
	// Set the ACL before creating the LUNs. n3 applies the records in order, so the ACL is in
	// effect by the time it serves a LUN.
	if _, err := adm("n1", "acl", "open", iqn); err != nil {
		return err
	}
	var portals []string
	for _, i := range []int{2, 0, 1} {
		portals = append(portals, st.Place.addr(i)+":"+strconv.Itoa(st.Place.Ports.ISCSI))
	}
	// n3 serves both LUNs and every node has a replica, so that the demo can show the effect of
	// losing a node.
	for _, l := range []struct {
		name, size string
		url        *string
	}{{"disk1", "256M", &st.URL}, {scratchVolume, "16M", &st.Scratch}} {
		lun, err := adm("n1", "lun", "create", l.name, "--target", iqn, "--size", l.size, "--replicas", "3", "--node",
			"n3", "-o", "name")
		if err != nil {
			return err
		}
		*l.url = "iscsi://" + strings.Join(portals, ",") + "/" + lun
		if err := d.waitStatus(ctx, "n1", l.name+" to be served with three replicas",
			func(s api.Status) bool { return served(s, lun) }); err != nil {
			return err
		}
	}
	mkfs := []string{"-p", "lock_dlm", "-t", cluster + ":fs", "-j", "3", "-O", st.URL}
	d.printCommand("", d.Mkfs, mkfs...)
	if _, err = d.run(ctx, d.Mkfs, mkfs...); err != nil {
		return err
	}
	return d.addService(ctx)
}

// served reports whether the LUN, given as IQN/N, is up and redundant.
func served(s api.Status, lun string) bool {
	luns := s.LUNs
	for _, t := range s.Targets {
		luns = append(luns, t.LUNs...)
	}
	return slices.ContainsFunc(luns, func(l api.LUN) bool {
		return l.Target+"/"+strconv.Itoa(l.LUN) == lun && l.State == api.HealthOK
	})
}

// admitTimeout is how long Up waits for restarted nodes and their replicas before it shows the
// status anyway.
const admitTimeout = 30 * time.Second

// allHealthy reports whether all nodes are online and all volumes are healthy. A user's volume with
// a single replica is always degraded, so that state is accepted.
func allHealthy(s api.Status) bool {
	return online(s) == len(nodeNames) && !slices.ContainsFunc(s.Volumes, func(v api.Volume) bool {
		return v.Health != api.HealthOK && (v.Health != api.HealthDegraded || len(v.Replicas) > 1)
	})
}

func online(s api.Status) (n int) {
	for _, x := range s.Nodes {
		if x.State == api.NodeOnline {
			n++
		}
	}
	return n
}

// restartNodes restarts the nodes that were killed.
func (d *Demo) restartNodes(ctx context.Context, st *state) error {
	var restarted []string
	for _, n := range nodeNames {
		ps, err := procs(d.node(n))
		if err != nil {
			return err
		}
		if len(ps) > 0 && ps[0].control {
			continue
		}
		if err := d.start(n); err != nil {
			return err
		}
		restarted = append(restarted, n)
	}
	if len(restarted) == 0 {
		d.printf("the demo is already up")
	} else {
		d.printf("the demo is already up; restarted %s", strings.Join(restarted, ", "))
	}
	for _, n := range restarted {
		if err := d.waitStatus(ctx, n, "clusterd to respond", func(api.Status) bool { return true }); err != nil {
			return d.withLogs(err)
		}
	}
	if err := d.waitStatus(ctx, "n1", "a quorum", func(s api.Status) bool { return s.Quorum.Quorate }); err != nil {
		return d.withLogs(err)
	}
	// An evicted node has to be readmitted, which may take a moment or need manual confirmation.
	// The status output shows which.
	if len(restarted) > 0 {
		octx, cancel := context.WithTimeout(ctx, admitTimeout)
		err := d.waitStatus(octx, "n1", "the nodes to be admitted and their replicas to be in sync", allHealthy)
		cancel()
		if err != nil && ctx.Err() != nil {
			return err
		}
	}
	return d.show(ctx, st)
}

// fileConfig is the part of config.Config that the demo sets.
type fileConfig struct {
	Name    string      `toml:"name"`
	DataDir string      `toml:"data_dir"`
	RunDir  string      `toml:"run_dir"`
	Listen  fileListen  `toml:"listen"`
	Storage fileStorage `toml:"storage"`
}

type fileStorage struct {
	// WarnPercent is always 0, so that the demo is healthy however full the user's disk is.
	WarnPercent int `toml:"warn_percent"`
}

type fileListen struct {
	API     string   `toml:"api"`
	Raft    string   `toml:"raft"`
	Gossip  string   `toml:"gossip"`
	Replica string   `toml:"replica,omitempty"`
	Web     string   `toml:"web,omitempty"`
	ISCSI   []string `toml:"iscsi"`
}

// configure writes the configuration of node i.
func (d *Demo) configure(p listenConfig, i int) error {
	n := nodeNames[i]
	dir := d.node(n)
	at := func(port int) string { return p.addr(i) + ":" + strconv.Itoa(port) }
	c := fileConfig{
		Name: n, DataDir: filepath.Join(dir, "data"), RunDir: filepath.Join(dir, "run"),
		Listen: fileListen{API: at(p.Ports.API), Raft: at(p.Ports.Raft), Gossip: at(p.Ports.Gossip),
			ISCSI: []string{at(p.Ports.ISCSI)}},
	}
	if p.Ports.Replica != 0 {
		c.Listen.Replica = at(p.Ports.Replica)
	}
	if p.Ports.Web != 0 {
		c.Listen.Web = at(p.Ports.Web)
	}
	for _, m := range []string{dir, c.DataDir, c.RunDir} {
		if err := os.MkdirAll(m, 0o700); err != nil {
			return fmt.Errorf("configure %s: %w", n, err)
		}
	}
	var b bytes.Buffer
	b.WriteString("# Created by \"clusteradm demo up\". \"clusteradm demo down\" removes this file.\n")
	e := toml.NewEncoder(&b)
	e.Indent = ""
	if err := e.Encode(c); err != nil {
		return fmt.Errorf("configure %s: %w", n, err)
	}
	path := filepath.Join(dir, configFile)
	if err := os.WriteFile(path, b.Bytes(), 0o600); err != nil {
		return fmt.Errorf("configure %s: %w", n, err)
	}
	if _, err := config.Load(path); err != nil {
		return fmt.Errorf("configure %s: %w", n, err)
	}
	return nil
}

// start runs a node's clusterd in its own session, so that it outlives this command and the
// terminal.
func (d *Demo) start(n string) error {
	dir := d.node(n)
	log, err := os.OpenFile(d.logFile(n), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("start %s: %w", n, err)
	}
	defer log.Close()
	args := []string{"--config", filepath.Join(dir, configFile)}
	p := run.Program{Args: append([]string{d.Clusterd}, args...), Dir: dir, Stdout: log, Stderr: log, Group: run.NewSession}
	// Do not pass this shell's systemd variables to the demo's daemons.
	p.Env = append(slices.DeleteFunc(os.Environ(), func(s string) bool {
		k, _, _ := strings.Cut(s, "=")
		return k == envNode || k == "NOTIFY_SOCKET" || strings.HasPrefix(k, "WATCHDOG_") || strings.HasPrefix(k, "LISTEN_")
	}), envNode+"="+dir)
	cmd, err := p.Start()
	if err != nil {
		return fmt.Errorf("start %s: %w", n, err)
	}
	pid := cmd.Process.Pid
	if err := cmd.Process.Release(); err != nil {
		return fmt.Errorf("start %s: release pid %d: %w", n, pid, err)
	}
	return nil
}

// waitStatus polls a node's status until ok returns true.
func (d *Demo) waitStatus(ctx context.Context, n, what string, ok func(api.Status) bool) error {
	c := api.Dial(d.socket(n))
	defer c.Close()
	began := time.Now()
	var failure error // an error is a result here, because the node's process may have exited
	_, err := poll.Until(ctx, poll.Loop{Interval: 50 * time.Millisecond, Request: 2 * time.Second},
		func(ctx context.Context) (st api.Status, _ error) {
			st, failure = api.Call(ctx, c, api.RouteGetStatus, api.None{})
			return st, nil
		}, func(st api.Status) (bool, error) {
			if failure == nil && ok(st) {
				return true, nil
			}
			ps, err := procs(d.node(n))
			// Allow a grace period, because between fork and exec the process does not look like
			// clusterd yet.
			if err == nil && time.Since(began) > time.Second && (len(ps) == 0 || !ps[0].control) {
				err = api.Errorf(api.CodeInternal, "", "%s: clusterd exited while the demo was waiting for %s", n, what)
			}
			return false, err
		})
	if poll.AsExpired(err) == nil {
		return err
	}
	why := "the node responds, but has not reached that state"
	if failure != nil {
		why = failure.Error()
	}
	return api.Errorf(api.CodeTimeout, "", "wait for %s on %s: %s (%v)", what, n, why, ctx.Err())
}

// adm prints a command of clusteradm and runs it on a node.
func (d *Demo) adm(ctx context.Context, node string, args ...string) (string, error) {
	d.printCommand(node, d.Clusteradm, args...)
	return d.run(ctx, d.Clusteradm, append([]string{"--socket", d.socket(node)}, args...)...)
}

// run runs a command, and returns its standard output without the last newline. It prints the
// output only if the command fails.
func (d *Demo) run(ctx context.Context, prog string, args ...string) (string, error) {
	r, err := run.Program{Args: append([]string{prog}, args...), Terminate: 5 * time.Second, KeepLocale: true}.Run(ctx)
	if err != nil {
		for l := range strings.Lines(r.Stdout + r.Stderr) {
			d.printf("    %s", strings.TrimRight(l, "\n"))
		}
		return "", fmt.Errorf("%s: %w", strings.Join(append([]string{filepath.Base(prog)}, args...), " "), err)
	}
	return strings.TrimSpace(r.Stdout), nil
}

func (d *Demo) printf(format string, a ...any) { fmt.Fprintf(d.Err, format+"\n", a...) }

// printCommand shows a command as the user would type it on a real node. The node may be "".
func (d *Demo) printCommand(node, prog string, args ...string) {
	s := filepath.Base(prog)
	for _, a := range args {
		s += " " + advice.Quote(a)
	}
	fmt.Fprintln(d.Err, node+"$ "+s)
}

// commandPath returns the shortest way to invoke a binary from the current directory.
func commandPath(prog string) string {
	name := filepath.Base(prog)
	if p, err := exec.LookPath(name); err == nil && sameFile(p, prog) {
		return name
	}
	if wd, err := os.Getwd(); err == nil {
		if rel, err := filepath.Rel(wd, prog); err == nil && !strings.HasPrefix(rel, "..") {
			if !strings.Contains(rel, "/") {
				rel = "./" + rel
			}
			return advice.Quote(rel)
		}
	}
	return advice.Quote(prog)
}

func sameFile(a, b string) bool {
	x, err1 := os.Stat(a)
	y, err2 := os.Stat(b)
	return err1 == nil && err2 == nil && os.SameFile(x, y)
}

// undo removes what a failed Up created and returns cause. It first prints the end of each log,
// which shows why Up failed.
func (d *Demo) undo(cause error) error {
	cause = d.withLogs(cause)
	d.printf("the demo failed to start; stopping its processes and removing its files")
	if err := d.killAll(); err != nil {
		return errors.Join(cause, err)
	}
	if err := d.remove(); err != nil {
		return errors.Join(cause, err)
	}
	return cause
}

// withLogs shows the end of each node's log.
func (d *Demo) withLogs(cause error) error {
	for _, n := range nodeNames {
		b, err := os.ReadFile(d.logFile(n))
		if err != nil || len(b) == 0 {
			continue
		}
		lines := strings.Split(strings.TrimRight(string(b), "\n"), "\n")
		d.printf("--- last lines of %s", d.logFile(n))
		for _, l := range lines[max(0, len(lines)-15):] {
			d.printf("    %s", l)
		}
	}
	return cause
}

func (d *Demo) killAll() error {
	var errs []error
	for _, n := range nodeNames {
		if _, err := killNode(d.node(n)); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// open loads the demo's state. It fails if there is no demo.
func (d *Demo) open() (*state, error) {
	st, err := d.load()
	if err != nil {
		return nil, err
	}
	if st == nil {
		return nil, api.Errorf(api.CodeNotFound, "clusteradm demo up", "demo: no demo found in %s", d.Dir)
	}
	return st, nil
}

// RunningNode returns the socket of a responding node, preferably one with quorum, and the names of
// the nodes that are not running.
func (d *Demo) RunningNode(ctx context.Context) (socket string, dead []string, err error) {
	socket, _, dead, err = d.runningNodeStatus(ctx)
	return socket, dead, err
}

// runningNodeStatus is like RunningNode, but also returns that node's status.
func (d *Demo) runningNodeStatus(ctx context.Context) (socket string, said api.Status, dead []string, err error) {
	if _, err := d.open(); err != nil {
		return "", said, nil, err
	}
	for _, n := range nodeNames {
		ps, err := procs(d.node(n))
		if err != nil {
			return "", said, nil, err
		}
		if len(ps) == 0 || !ps[0].control {
			dead = append(dead, n)
			continue
		}
		c := api.Dial(d.socket(n))
		rctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		st, err := api.Call(rctx, c, api.RouteGetStatus, api.None{})
		cancel()
		c.Close()
		if err != nil {
			continue
		}
		if st.Quorum.Quorate {
			return d.socket(n), st, d.appendStoppedNodes(dead, n), nil
		}
		if socket == "" {
			socket, said = d.socket(n), st
		}
	}
	if socket == "" {
		return "", said, dead, api.Errorf(api.CodeUnreachable, "clusteradm demo up",
			"demo: no node responds (not running: %s)", strings.Join(dead, ", "))
	}
	return socket, said, dead, nil
}

// appendStoppedNodes appends to dead the nodes after n that are not running.
func (d *Demo) appendStoppedNodes(dead []string, n string) []string {
	for _, m := range nodeNames[slices.Index(nodeNames, n)+1:] {
		if ps, err := procs(d.node(m)); err == nil && (len(ps) == 0 || !ps[0].control) {
			dead = append(dead, m)
		}
	}
	return dead
}

// show runs "clusteradm status" on a running node and suggests what to try next.
func (d *Demo) show(ctx context.Context, st *state) error {
	socket, said, _, err := d.runningNodeStatus(ctx)
	if err != nil {
		return err
	}
	d.printf("")
	p := run.Program{Args: []string{d.Clusteradm, "--socket", socket, "status"}, Stdout: d.Out, Stderr: d.Err, KeepLocale: true}
	if _, err := p.Run(ctx); err != nil {
		return fmt.Errorf("show the demo's status: %w", err)
	}
	d.printNextSteps(st, said)
	d.printConsoleLink(ctx, socket)
	return nil
}

func (d *Demo) printNextSteps(st *state, said api.Status) {
	serving := nodeNames[2]
	for _, v := range said.Volumes {
		if v.Name == scratchVolume {
			serving = v.Primary
		}
	}
	adm, at := d.invocation()
	d.printf("\nThe filesystem demo:fs is on %s", st.URL)
	d.printf("A sample service logs the node that it runs on: %s\n\nWhat to try next:",
		advice.Shell("tail -f %s", filepath.Join(d.Dir, serviceLog)))
	for _, l := range [][2]string{
		{"demo write", "write to a disk continuously (run this in another terminal)"},
		{"demo kill " + serving, "kill the node that serves the disk; another node takes over in seconds"},
		{"demo status", "show the problems and how to fix them"},
		{"demo up", "restart the killed nodes, which then resynchronize"},
		{"demo down", "stop the demo and remove its files"},
	} {
		d.printf("  %-*s  # %s", len(adm)+len(at)+13, adm+" "+l[0]+at, l[1])
	}
	survivor := nodeNames[0]
	if survivor == serving {
		survivor = nodeNames[1]
	}
	d.printf("To use the other commands with the demo: export BLOCKHOUSE_SOCKET=%s", advice.Quote(d.socket(survivor)))
}

// invocation returns the command that invokes clusteradm from the current directory, and the --dir
// flag if one is needed.
func (d *Demo) invocation() (adm, dir string) {
	if def, err := DefaultDir(os.Getenv); err != nil || def != d.Dir {
		dir = " --dir " + advice.Quote(d.Dir)
	}
	return commandPath(d.Clusteradm), dir
}

// Kill kills every process of a node with SIGKILL to simulate a power failure.
func (d *Demo) Kill(ctx context.Context, n string) error {
	if _, err := d.open(); err != nil {
		return err
	}
	if !slices.Contains(nodeNames, n) {
		return api.Errorf(api.CodeNotFound, "clusteradm demo status", "demo kill: node %q not found: the nodes are %s",
			n, strings.Join(nodeNames, ", "))
	}
	release, err := d.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	killed, err := killNode(d.node(n))
	for _, p := range killed {
		d.printf("killed %s of %s (pid %d)", p.what, n, p.pid)
	}
	if err == nil {
		// All processes of the node are gone, so delete its service state files. After a real power
		// failure, the reboot would show the node that nothing is running.
		err = os.RemoveAll(statefile.Dir(filepath.Join(d.node(n), "run")))
	}
	if err != nil {
		return fmt.Errorf("demo kill %s: %w", n, err)
	}
	if len(killed) == 0 {
		d.printf("node %s is not running", n)
	}
	return nil
}

// Down stops the demo and removes whatever remains of it.
func (d *Demo) Down(ctx context.Context) error {
	if _, err := os.Stat(d.Dir); errors.Is(err, fs.ErrNotExist) {
		d.printf("there is no demo in %s", d.Dir)
		return nil
	}
	if err := d.checkIsDemoDir(); err != nil {
		return err
	}
	release, err := d.lock(ctx)
	if errors.Is(err, errGone) {
		return nil
	}
	if err != nil {
		return err
	}
	defer release()
	d.stopUserServices(ctx)
	if err := d.killAll(); err != nil {
		return fmt.Errorf("demo down: %w", err)
	}
	if err := d.remove(); err != nil {
		return err
	}
	d.printf("the demo is down; removed %s", d.Dir)
	return nil
}
