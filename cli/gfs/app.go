// Package gfs implements the GFS2 commands under all their names: mkfs-gfs and its aliases
// (mkfs.gfs2, gfs2_mkfs, gfs_mkfs), and the tools that work on a device. Each command parses its
// options as the original tool does, calls a package below gfs/, and prints the output that scripts
// expect. Where the original's messages are poor, these commands are clearer, but they never change
// a line that a script may parse.
//
// A command that writes or mounts first claims the disk from clusterd, through package api.
package gfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
	"github.com/blockhouse-san/blockhouse/dlm/dlmc"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
)

// Opener opens a URL target such as iscsi://host/iqn/lun.
type Opener func(ctx context.Context, target string, write bool) (disk.Device, error)

// App holds the external dependencies of the commands.
type App struct {
	In       io.Reader
	Out, Err io.Writer
	Openers  map[string]Opener // by URL scheme, without "://"
	Now      func() time.Time

	// Status queries the local clusterd. Mount is mount(2), and Unmount is umount(2).
	Status  func(ctx context.Context) (api.Status, error)
	Mount   func(source, target, fstype string, flags uintptr, data string) error
	Unmount func(target string, flags int) error
	// RunDir is the directory that holds the arguments from gfs_tool margs until a mount uses them.
	RunDir string
	// Socket is the path of clusterd's socket, and NodeFile is a file that exists on every node. If
	// neither exists, the commands take no claims.
	Socket, NodeFile string

	name      string // name is that of the running command.
	confirmed bool   // confirmed is set by --even-if-mounted.
	patient   bool   // patient makes a mount wait until the cluster admits it.
	// foreignLocks reports whether other software controls the kernel's lock manager. It may be nil.
	foreignLocks func() bool
}

// newApp returns an App for this machine, without streams.
func newApp() *App {
	a := &App{Openers: defaultOpeners(), Now: time.Now, Status: clusterStatus, Mount: unix.Mount, Unmount: unix.Unmount,
		RunDir: filepath.Dir(socket()), Socket: socket(), patient: systemd.InMountUnit(), foreignLocks: dlmc.ControldRuns}
	if os.Getenv("BLOCKHOUSE_SOCKET") == "" {
		a.NodeFile = "/var/lib/blockhouse/node.json"
	}
	return a
}

// Main runs the command that argv0 names and returns its exit status.
func Main(argv0 string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	a := newApp()
	a.In, a.Out, a.Err = stdin, stdout, stderr
	return a.Run(ctx, argv0, args)
}

// CompatCommand is a command name under which a binary can be invoked through a link.
type CompatCommand struct {
	Name, Of, Short string
	run             func(a *App, ctx context.Context, name string, args []string) int
}

// CompatCommands returns the commands that Main implements.
func CompatCommands() []CompatCommand { return append([]CompatCommand(nil), commands...) }

var commands []CompatCommand

func init() {
	commands = []CompatCommand{
		{"mkfs-gfs", "mkfs-gfs", "Create a GFS2 filesystem", (*App).mkfs},
		{"mkfs.gfs2", "mkfs-gfs", "Create a GFS2 filesystem (gfs2-utils name for mkfs-gfs)", (*App).mkfs},
		{"gfs2_mkfs", "mkfs-gfs", "Create a GFS2 filesystem (older gfs2-utils name for mkfs-gfs)", (*App).mkfs},
		{"gfs_mkfs", "mkfs-gfs", "Create a GFS2 filesystem (GFS1 name for mkfs-gfs)", (*App).mkfs},
		{"gfs_tool", "clusteradm", "Inspect and tune a GFS2 filesystem", (*App).gfsTool},
		{"gfs2_tool", "clusteradm", "Inspect and tune a GFS2 filesystem (newer name for gfs_tool)", (*App).gfsTool},
		{"gfs2_grow", "clusteradm", "Grow a GFS2 filesystem", (*App).gfs2Grow},
		{"gfs2_jadd", "clusteradm", "Add journals to a GFS2 filesystem", (*App).gfs2Jadd},
		{"fsck-gfs", "clusteradm", "Check and repair a GFS2 filesystem", (*App).fsck},
		{"fsck.gfs2", "clusteradm", "Check and repair a GFS2 filesystem (gfs2-utils name for fsck-gfs)", (*App).fsck},
		{"gfs2_fsck", "clusteradm", "Check and repair a GFS2 filesystem (older gfs2-utils name for fsck-gfs)", (*App).fsck},
		{"gfs_fsck", "clusteradm", "Check and repair a GFS2 filesystem (GFS1 name for fsck-gfs)", (*App).fsck},
		{"gfs2_edit", "clusteradm", "Show the on-disk structures of a GFS2 filesystem", (*App).gfs2Edit},
		{"mount.gfs", "clusteradm", "Mount a GFS2 filesystem with GFS1 or GFS2 options (helper for mount -t gfs)",
			(*App).mountHelper},
		{"mount.gfs2", "clusteradm", "Mount a GFS2 filesystem with GFS1 or GFS2 options (helper for mount -t gfs2)",
			(*App).mountHelper},
		{"tunegfs2", "clusteradm", "Change the superblock of a GFS2 filesystem", (*App).tunegfs2},
	}
}

// Run is like Main, but uses the streams and dependencies in a.
func (a *App) Run(ctx context.Context, argv0 string, args []string) int {
	name := filepath.Base(argv0)
	for _, f := range commands {
		if f.Name == name {
			b := *a
			b.Out, b.Err = HideSecrets(args, a.Out, a.Err)
			b.name, b.In = name, interruptible{ctx, a.In}
			args, b.confirmed = cutConfirmation(args)
			return f.run(&b, ctx, name, args)
		}
	}
	var names []string
	for _, f := range commands {
		names = append(names, f.Name)
	}
	fmt.Fprintf(a.Err, "%s: unknown command name; run this binary as one of %s\n", name, strings.Join(names, ", "))
	return 2
}

// interruptible is an input whose reads end with a context. The commands catch signals, so a prompt
// would otherwise ignore them.
type interruptible struct {
	ctx context.Context
	in  io.Reader
}

// Read implements io.Reader.
func (r interruptible) Read(p []byte) (int, error) {
	var n int
	buf, done := make([]byte, len(p)), make(chan error, 1)
	go func() {
		var err error
		n, err = r.in.Read(buf)
		done <- err
	}()
	select {
	case err := <-done:
		return copy(p, buf[:n]), err
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	}
}

// cutConfirmation removes the option evenMounted, which all commands accept, and reports whether it
// was present.
func cutConfirmation(args []string) (rest []string, found bool) {
	for i, arg := range args {
		switch arg {
		case "--":
			return append(rest, args[i:]...), found
		case "--" + evenMounted:
			found = true
		default:
			rest = append(rest, arg)
		}
	}
	return rest, found
}

// errScheme means that a target's URL scheme has no Opener.
var errScheme = errors.New("unsupported URL scheme")

// open opens a path or a URL. For writing, it also claims the disk until the device is closed.
func (a *App) open(ctx context.Context, target string, write bool) (disk.Device, error) {
	d, err := a.openUnclaimed(ctx, target, write)
	if err != nil || !write {
		return d, err
	}
	q, use := a.describeDisk(target, d, api.ClaimTool)
	c, err := a.takeClaim(ctx, q, use)
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return &claimedDevice{d, c, ctx}, nil
}

func (a *App) openUnclaimed(ctx context.Context, target string, write bool) (disk.Device, error) {
	if scheme, _, ok := strings.Cut(target, "://"); ok {
		o := a.Openers[scheme]
		if o == nil {
			return nil, fmt.Errorf("%s: %w %q: use a file, a block device or iscsi://HOST[:PORT]/IQN/LUN", target,
				errScheme, scheme)
		}
		return o(ctx, target, write)
	}
	return disk.Open(target, write)
}

// isTerminal reports whether w is a terminal, on which progress can be drawn.
func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// pathText formats an error for a path as the C tools do, for example "PATH: No such file or
// directory".
func pathText(path string, err error) string {
	var pe *os.PathError
	if !errors.As(err, &pe) || errors.Is(err, ErrUndecided) {
		return err.Error()
	}
	var no syscall.Errno
	switch {
	case errors.Is(err, disk.ErrKind):
		return fmt.Sprintf("'%s' is not a block device or regular file", path)
	case errors.Is(err, disk.ErrTooSmall):
		return fmt.Sprintf("Device '%s' is too small", path)
	case errors.As(err, &no):
		return path + ": " + strerror(no)
	}
	return path + ": " + pe.Err.Error()
}

// strerror returns the C library's message for an errno. That is Go's message with a capital first
// letter, except where the wording is special-cased.
func strerror(no syscall.Errno) string {
	if no == syscall.EBUSY {
		return "Device or resource busy"
	}
	s := no.Error()
	return strings.ToUpper(s[:1]) + s[1:]
}

// parseOptions parses args with the getopt(3) option string spec and the given long options, which
// cannot be abbreviated. Operands and long options have the letter 0.
func parseOptions(name, spec string, args []string, long ...getopt.Option) ([]getopt.Item, error) {
	options := append(getopt.Letters(spec), long...)
	return getopt.Parser{Program: name, Options: options, Long: getopt.LongExact}.Parse(args)
}
