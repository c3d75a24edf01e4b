// Package lvm implements the volume group commands under their LVM2 names, such as vgs and
// lvcreate. They accept LVM2's options, print the output that scripts expect, and use LVM2's exit
// codes. They operate directly on the disks, without device-mapper. If clusterd is running, the
// commands take cluster locks from it and query it for the logical volumes that the cluster uses.
package lvm

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/lestrrat-go/strftime"
	"golang.org/x/term"

	"github.com/blockhouse-san/blockhouse/clvm/backup"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/lvmconf"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/text"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// These are LVM2's exit codes.
const (
	exitOK     = 0
	exitUsage  = 3
	exitFailed = 5
)

// App holds the standard streams and the environment of a command.
type App struct {
	In       io.Reader
	Out, Err io.Writer
	Env      func(string) string // defaults to os.Getenv
	Now      func() time.Time    // defaults to time.Now
	// Locker takes the locks of groups. If it is nil, the local lock files are used, together with
	// clusterd's locks for shared groups.
	Locker locks.Locker

	queryMapper func() (map[string]string, bool) // queries device-mapper; defaults to groups.Mapped
}

// CompatCommand is an LVM2 compatibility command.
type CompatCommand struct {
	Name string // the command's name in LVM2
	// Noun and Verb form the command's name under clusteradm, such as "vg create".
	Noun, Verb string
	Short      string
	args       string
	options    string
	run        func(*run) error
}

// run is one invocation of a command.
type run struct {
	*App
	ctx   context.Context
	face  *CompatCommand
	words []string // the command line as typed
	opts  map[string][]string
	order [][2]string // name and value of each option, in command-line order
	args  []string
	conf  text.Section
	host  *groups.Host
	// cluster takes the locks of shared groups; nil if the App has a Locker of its own.
	cluster *lockd.Locker
	// backups holds the backup locations, even with --autobackup n.
	backups *backup.Files
	failed  bool
	input   *bufio.Reader // buffers the answers to prompts
	times   *strftime.Strftime
	// displayUnits is the unit of sizes in the display commands.
	displayUnits units
	removes      bool // the command destroys volumes and their data
	// inUseHint is the hint to print if the cluster uses a volume. If it is empty, the hint suggests
	// inspecting the volume.
	inUseHint string

	volumesFetched bool            // whether stored has been fetched
	clusterVolumes []clusterVolume // the cluster's volumes
	node           string          // this host's node name; empty until queried

	mapperQueried bool              // whether mapper and active are set
	mapper        bool              // whether device-mapper is available
	active        map[string]string // the LVM2 volumes that are active in device-mapper
}

// usageError is an invalid command line.
type usageError struct{ text string }

func (e *usageError) Error() string { return e.text }

func usagef(format string, a ...any) error { return &usageError{fmt.Sprintf(format, a...)} }

// errReported fails a command that has already printed its error messages.
var errReported = errors.New("failed")

// Run runs a command and returns its exit status.
func (a *App) Run(ctx context.Context, name string, args []string) int {
	if name == "lvm" {
		return a.multiplex(ctx, args)
	}
	for i := range faces {
		if faces[i].Name == name {
			return a.start(ctx, &faces[i], args)
		}
	}
	fmt.Fprintf(a.Err, "  %s: no such command\n", name)
	return 2
}

// multiplex implements the lvm command, whose first argument names the command to run.
func (a *App) multiplex(ctx context.Context, args []string) int {
	switch {
	case len(args) > 0 && (args[0] == "version" || args[0] == "--version"):
		return a.Run(ctx, "vgs", []string{"--version"})
	case len(args) == 2 && args[0] == "help":
		return a.Run(ctx, args[1], []string{"--help"})
	case len(args) > 0 && !among("help --help -h lvm", args[0]):
		return a.Run(ctx, args[0], args[1:])
	}
	for _, f := range faces {
		fmt.Fprintf(a.Out, "  %-14s %s\n", f.Name, f.Short)
	}
	if len(args) == 0 {
		fmt.Fprintln(a.Err, "The interactive shell is not supported. Specify one of these commands.")
		return exitUsage
	}
	return exitOK
}

// compatibleVersion is the version of lvm2 whose behavior the commands follow. Programs parse it.
const compatibleVersion = "2.03.16(2) (2022-05-18)"

func (a *App) start(ctx context.Context, f *CompatCommand, args []string) int {
	b := *a
	if b.Env == nil {
		b.Env = os.Getenv
	}
	if b.Now == nil {
		b.Now = time.Now
	}
	if b.queryMapper == nil {
		b.queryMapper = groups.Mapped
	}
	r := &run{App: &b, ctx: ctx, face: f, words: args}
	err := r.parse(args)
	switch {
	case err != nil:
	case r.has("help"):
		r.help()
		return exitOK
	case r.has("version"):
		r.printf("Blockhouse version: %s", version.String())
		r.printf("LVM version:     %s", compatibleVersion)
		return exitOK
	default:
		if err = r.setUp(); err == nil {
			err = r.withClusterLocks(f.run)
		}
	}
	var u *usageError
	switch {
	case errors.As(err, &u), errors.Is(err, meta.ErrName):
		r.printError(err)
		r.errorf("Run %s --help for its options.", f.Name)
		return exitUsage
	case err != nil && !errors.Is(err, errReported):
		r.printError(err)
		return exitFailed
	case err != nil || r.failed:
		return exitFailed
	}
	return exitOK
}

// printf prints a line with LVM2's indentation, two spaces by default.
func (r *run) printf(format string, a ...any) {
	fmt.Fprintln(r.Out, r.indent()+printable.Text(fmt.Sprintf(format, a...)))
}

func (r *run) indent() string { return r.conf.Str("log/prefix", "  ") }

// notef prints a message about a change, unless -qq or log/silent suppresses it.
func (r *run) notef(format string, a ...any) {
	if len(r.opts["quiet"]) < 2 && !r.conf.Bool("log/silent", false) {
		r.printf(format, a...)
	}
}

func (r *run) errorf(format string, a ...any) {
	fmt.Fprintf(r.Err, "  %s\n", printable.Text(fmt.Sprintf(format, a...)))
}

func (r *run) warn(format string, a ...any) {
	if !r.has("quiet") {
		r.errorf("WARNING: "+format, a...)
	}
}

// printError prints an error, with each line capitalized as a sentence.
func (r *run) printError(err error) {
	hasHint := false
	for l := range strings.SplitSeq(err.Error(), "\n") {
		isHint := strings.HasPrefix(l, "next: ")
		hasHint = hasHint || isHint
		first := strings.IndexFunc(l, func(c rune) bool { return !unicode.IsLower(c) })
		if first > 0 && strings.ContainsRune(" ,:", rune(l[first])) && // a word, not a path or a name
			!slices.Contains(r.args, l[:first]) && !isHint {
			l = strings.ToUpper(l[:1]) + l[1:]
		}
		r.errorf("%s", l)
	}
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		r.errorf("next: run the command as root")
	}
	// If clusterd has left no socket, the error is a LockTypeError. Starting clusterd helps only if
	// the lock type is dlm.
	var shared *groups.LockTypeError
	down := errors.Is(err, lockd.ErrNoServer) || errors.As(err, &shared) && shared.LockType == "dlm"
	if down && !hasHint {
		r.errorf("next: systemctl start clusterd; if it is already running, check clusteradm status")
	}
}

// setUp reads lvm.conf and determines which devices are scanned for physical volumes.
func (r *run) setUp() (err error) {
	l := groups.FromEnv(r.Env)
	l.Settings, l.Locker = r.opts["config"], r.Locker
	if r.has("devices") {
		l.Devices = nil
	}
	for _, s := range r.opts["devices"] {
		l.Devices = append(l.Devices, list(s)...)
	}
	if r.has("devicesfile") {
		s := r.opt("devicesfile")
		l.DevicesFile = &s
	}
	l.Profile = cmp.Or(r.opt("commandprofile"), r.opt("profile"), r.Env("LVM_COMMAND_PROFILE"))
	if r.host, r.conf, err = l.Host(); err != nil {
		return err
	}
	if err := r.applySettings(); err != nil {
		return err
	}
	r.host.Origin = r.origin
	r.backups = r.host.Backups
	if !r.flag("autobackup", true) {
		r.host.Backups = nil
	}
	r.host.Command = strings.TrimSpace(r.face.Name + " " + strings.Join(r.words, " "))
	r.host.Warn = func(err error) { r.warn("%v", err) }
	return nil
}

// applySettings refuses the settings of lvm.conf that the command cannot honor, and applies those
// that need no disk access.
func (r *run) applySettings() (err error) {
	if r.host.Test = r.host.Test || r.has("test"); r.host.Test {
		r.errorf("TEST MODE: Metadata will NOT be updated and volumes will not be (de)activated.")
	}
	if files, ok := r.host.Locker.(locks.Files); ok {
		files.NoWait = !r.conf.Bool("global/wait_for_locks", true)
		r.host.Locker = files
	}
	for _, name := range []string{"lockopt", "journal"} {
		if r.has(name) {
			r.warn("option --%s has no effect in Blockhouse", name)
		}
	}
	for _, w := range r.host.Search.FilterWarnings() {
		r.warn("%s", w)
	}
	if r.face.changes() {
		return lvmconf.Check(r.conf, lvmconf.Changes)
	}
	format := r.conf.Str("report/time_format", defaultTimeFormat)
	if r.times, err = strftime.New(format, strftime.WithUnixSeconds('s')); err != nil {
		return fmt.Errorf("lvm.conf: report/time_format = %q is not supported: %w", format, err)
	}
	return lvmconf.Check(r.conf, lvmconf.Reports)
}

const defaultTimeFormat = "%Y-%m-%d %T %z"

func list(s string) (out []string) {
	for _, w := range strings.Split(s, ",") {
		if w = strings.TrimSpace(w); w != "" {
			out = append(out, w)
		}
	}
	return out
}

func (r *run) origin() meta.Origin {
	return meta.Origin{Program: "Blockhouse " + version.Version, Host: groups.HostName(), Time: r.Now(),
		Description: "Write from " + r.face.Name + " " + strings.Join(r.words, " ") + "."}
}

// scan reads the labels and metadata of all devices. It writes nothing.
func (r *run) scan(verify bool) (*groups.Inventory, error) {
	found, err := r.host.Search.Find()
	if err != nil {
		return nil, err
	}
	inv := groups.Scan(found, verify)
	for _, w := range inv.Warnings {
		r.warn("%s", w)
	}
	return inv, nil
}

// confirm prompts before a destructive step, unless --yes or --force is given. If there is no
// input, the answer is no.
func (r *run) confirm(format string, a ...any) bool {
	return r.has("yes") || r.has("force") || r.prompt(format, a...)
}

// interactive reports whether the standard input is a terminal.
func (r *run) interactive() bool {
	f, ok := r.In.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

func (r *run) prompt(format string, a ...any) bool {
	fmt.Fprintf(r.Err, "%s? [y/n]: ", printable.Line(fmt.Sprintf(format, a...)))
	if r.input == nil {
		r.input = bufio.NewReader(r.In)
	}
	answer, err := r.input.ReadSlice('\n')
	if err != nil {
		fmt.Fprintln(r.Err, "[n]")
	}
	line := strings.ToLower(strings.TrimSpace(string(answer)))
	return line == "y" || line == "yes"
}
