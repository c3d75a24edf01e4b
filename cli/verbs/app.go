package verbs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/gfs"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// DefaultSocket is where clusterd listens on a host that was installed from the
// package.
const DefaultSocket = "/run/blockhouse/clusterd.sock"

const defaultTimeout = 30 * time.Second

// EnvSocket is the environment variable that overrides DefaultSocket.
const EnvSocket = "BLOCKHOUSE_SOCKET"

// exitInterrupted is the shell's exit status for a process killed by SIGINT.
const exitInterrupted = 130

// CompatCommand is a compatibility command that the same binary provides under a legacy name.
type CompatCommand struct {
	Name  string `json:"name"` // argv[0]
	Short string `json:"short"`
	// the binary that a link with this name points to
	Binary string                                                                           `json:"binary"`
	Main   func(argv0 string, args []string, stdin io.Reader, stdout, stderr io.Writer) int `json:"-"`
	// PreferInstalled means that if another package has installed a command with this name, that
	// command runs instead, and "compat install" creates no link.
	PreferInstalled bool `json:"-"`
}

// IO holds a command's streams and its access to the environment. A nil function selects the real
// implementation.
type IO struct {
	In             io.Reader
	Out, Err       io.Writer
	Env            func(string) string
	Now            func() time.Time
	CompatCommands []CompatCommand
}

// app holds the state of one invocation of clusteradm.
type app struct {
	IO
	name string // argv[0], for messages

	socket, addr, certs string
	format              string
	noColor, yes        bool
	anyNode             bool // addr comes from the token in certs, and the client may use any of its nodes
	timeout             time.Duration
	list                api.ListQuery // the flags of listVerb

	flagWarnings []string // about the values of flags; checkFlags prints them
	outcome      *outcome // nil unless a command is creating or removing an object

	cl *api.Client
	// answered is set once a request has succeeded, so that clusterd is known to be at the address.
	answered *atomic.Bool
}

// Run runs clusteradm with args (without argv[0]) and returns its exit status. It returns early,
// with status 130, when ctx is done.
func Run(ctx context.Context, name string, args []string, o IO) int {
	o.Out, o.Err = gfs.HideSecrets(args, o.Out, o.Err)
	a := newApp(name, o)
	root := a.root()
	root.SetArgs(args)
	defer a.close()
	return a.finish(ctx, root.ExecuteContext(ctx), args)
}

// finish turns the error of a command into its exit status and reports it.
func (a *app) finish(ctx context.Context, err error, args []string) int {
	if err == nil {
		return 0
	}
	var st exitStatus
	if errors.As(err, &st) {
		return int(st)
	}
	if ctx.Err() != nil {
		return exitInterrupted
	}
	if a.format == "" { // flag parsing failed, but args may still contain -o
		a.format = scanFormat(args)
	}
	return a.report(suggestSudo(err, os.Geteuid(), append([]string{a.name}, args...)))
}

// suggestSudo converts a file permission error into an API error with api.CodeDenied. Unless the
// user is root, the error suggests repeating the command with sudo.
func suggestSudo(err error, uid int, command []string) error {
	var known *api.Error
	if errors.As(err, &known) || !errors.Is(err, fs.ErrPermission) {
		return err
	}
	next := "" // root can be denied too, on a read-only or remote filesystem
	if uid != 0 {
		next = "sudo"
		for _, w := range command {
			next += " " + advice.Quote(w)
		}
	}
	return api.Errorf(api.CodeDenied, next, "%v", err)
}

// fileError returns the error for a file that the user named for a command and that cannot be read.
func fileError(cmd string, err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%s: %w", cmd, err)
	}
	return usagef("", "%s: %v", cmd, err)
}

// standardInput names the standard input in errors.
const standardInput = "standard input"

// readInput reads at most limit bytes from a file that the user has named. "-" is the standard
// input.
func (a *app) readInput(file string, limit int64) ([]byte, error) {
	if file == "-" {
		return textfile.ReadAll(a.In, standardInput, limit)
	}
	return textfile.ReadFile(file, limit)
}

func newApp(name string, o IO) *app {
	if o.Env == nil {
		o.Env = os.Getenv
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return &app{IO: o, name: name, answered: new(atomic.Bool)}
}

func (a *app) close() {
	if a.cl != nil {
		a.cl.Close()
	}
}

// exitStatus is an error that only sets the exit status, for a command whose output is already
// complete.
type exitStatus int

func (e exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// report prints err in the requested output format and returns the exit status.
func (a *app) report(err error) int {
	e := api.AsError(err)
	explainUnknownField(e)
	e.NextAction = api.ActionOf(e.Next) // the command may have replaced the node's advice
	e.Message, e.Next = printable.Shorten(e.Message), printable.Shorten(e.Next)
	if e.Code == "" {
		e.Code = api.CodeInternal
	}
	if a.format == "json" || a.format == "yaml" {
		if a.writeDoc(a.Err, api.ErrorBody{APIVersion: api.Version, Error: e}) == nil {
			return e.Code.Exit()
		}
	}
	c := a.colors(a.Err)
	text := strings.ReplaceAll(printable.Text(strings.TrimSpace(e.Message)), "\n", "\n  ")
	fmt.Fprintf(a.Err, "%s %s\n", c.paint(bad, a.name+":"), text)
	if e.Next != "" {
		fmt.Fprintf(a.Err, "next: %s\n", clean(e.Next))
	}
	return e.Code.Exit()
}

// scanFormat finds -o json or -o yaml in arguments that cobra rejected, so that a script that
// requested JSON also gets its usage errors as JSON.
func scanFormat(args []string) string {
	for i, s := range args {
		var v string
		switch {
		case (s == "-o" || s == "--output") && i+1 < len(args):
			v = args[i+1]
		case strings.HasPrefix(s, "--output="):
			v = strings.TrimPrefix(s, "--output=")
		case strings.HasPrefix(s, "-o") && !strings.HasPrefix(s, "--"):
			v = strings.TrimPrefix(strings.TrimPrefix(s, "-o"), "=")
		case s == "--":
			return ""
		}
		if v == "json" || v == "yaml" {
			return v
		}
	}
	return ""
}

func usagef(next, format string, v ...any) error {
	return api.Errorf(api.CodeUsage, next, format, v...)
}

// root builds the command tree.
func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "clusteradm",
		Short: "Manage a Blockhouse cluster",
		Long: `Manage a Blockhouse cluster, including its shared block storage, fencing and
quorum. By default, commands go to the clusterd on this host.

To try Blockhouse with three nodes on this machine, without root:
  clusteradm demo up
To create a cluster on this host:
  clusteradm init NAME`,
		SilenceErrors: true, SilenceUsage: true,
		CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	root.SetIn(a.In)
	root.SetOut(a.Out)
	root.SetErr(a.Err)
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if words := c.Flags().Args(); c.HasSubCommands() && len(words) > 0 { // report the mistyped verb, not its flags
			return unknownVerb(c, words[0])
		}
		text := err.Error()
		if before, why, ok := strings.Cut(text, "strconv."); ok {
			text = before + "must be a number within the flag's range"
			if strings.HasPrefix(why, "ParseBool") {
				text = before + "must be true or false"
			}
		}
		return usagef(c.CommandPath()+" --help", "%s: %s", commandName(c), text)
	})
	root.SetHelpCommand(&cobra.Command{Use: "help [COMMAND]", Short: "Show the help of a command",
		RunE: func(c *cobra.Command, args []string) error {
			sub, rest, err := c.Root().Find(args)
			if err != nil || len(rest) > 0 {
				return usagef("clusteradm --help", "help: unknown command %q", strings.Join(args, " "))
			}
			sub.InitDefaultHelpFlag()
			return sub.Help()
		}})

	f := root.PersistentFlags()
	def := a.Env(EnvSocket)
	if def == "" {
		def = DefaultSocket
	}
	f.StringVar(&a.socket, "socket", def, "connect to clusterd through this Unix socket (or set $"+EnvSocket+")")
	f.StringVar(&a.addr, "addr", "", "connect to the API at HOST:PORT instead of the local socket; requires --certs")
	f.StringVar(&a.certs, "certs", "",
		"authenticate with a user's certificate directory (requires --addr) or with a token file")
	f.StringVarP(&a.format, "output", "o", "table", "output format: table, wide, json, yaml or name")
	f.BoolVar(&a.noColor, "no-color", false, "disable colors (or set $NO_COLOR)")
	f.DurationVar(&a.timeout, "timeout", defaultTimeout, "time limit for the command")
	f.BoolVarP(&a.yes, "yes", "y", false, "skip the confirmation prompt of destructive commands")
	_ = root.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(formats, cobra.ShellCompDirectiveNoFileComp))

	root.PersistentPreRunE = func(c *cobra.Command, _ []string) error { return a.checkFlags(c) }
	a.group(root)
	root.AddCommand(
		a.statusCmd(), a.initCmd(), a.tokenCmd(), a.joinCmd(), a.leaveCmd(), a.nodeCmd(), a.quorumCmd(), a.clusterCmd(),
		a.upgradeCmd(),
		a.volumeCmd(), a.targetCmd(), a.lunCmd(), a.aclCmd(), a.accountCmd(), a.sessionCmd(), a.reservationCmd(), a.lockCmd(),
		a.fenceCmd(), a.fenceManualCmd(), a.sbdCmd(), a.qdiskCmd(), a.multipathCmd(), a.fsCmd(), a.configCmd(),
		a.eventsCmd(), a.demoCmd(),
		a.versionCmd(), a.completionCmd(), a.docsCmd(), a.compatCmd(),
	)
	for _, command := range nouns {
		root.AddCommand(command(a))
	}
	for _, parent := range root.Commands() {
		for _, command := range subcommands[parent.Name()] {
			parent.AddCommand(command(a))
		}
	}
	a.addVersionFlag(root)
	a.applyConventions(root, "")
	return root
}

// nouns holds the command constructors that the files of this package have registered.
var nouns []func(*app) *cobra.Command

// noun registers the command of a noun. The noun's file calls it from init.
func noun(command func(*app) *cobra.Command) { nouns = append(nouns, command) }

// subcommands holds the constructors of further verbs, by the name of their noun.
var subcommands = map[string][]func(*app) *cobra.Command{}

// subcommand registers a verb of a noun that another file defines. The verb's file calls it from
// init.
func subcommand(noun string, command func(*app) *cobra.Command) {
	subcommands[noun] = append(subcommands[noun], command)
}

var formats = []string{"table", "wide", "json", "yaml", "name"}

func (a *app) checkFlags(c *cobra.Command) error {
	if !contains(formats, a.format) {
		bad := a.format
		a.format = "table"
		return usagef("", "unknown output format %q: use %s", bad, strings.Join(formats, ", "))
	}
	if a.timeout <= 0 {
		return usagef("", "invalid --timeout %s: must be greater than 0", a.timeout)
	}
	for _, text := range a.flagWarnings {
		fmt.Fprintln(a.Err, "warning: "+clean(text))
	}
	if err := reconcileWaitFlags(c); err != nil {
		return err
	}
	if err := a.checkRemote(c); err != nil {
		return err
	}
	if (a.addr == "") != (a.certs == "") {
		return usagef("", "--addr and --certs must be used together, because the network API requires a client certificate")
	}
	if a.addr != "" && c.Flags().Changed("socket") {
		return usagef("", "--addr and --socket cannot be used together")
	}
	return nil
}

func contains(s []string, v string) bool {
	for _, x := range s {
		if x == v {
			return true
		}
	}
	return false
}

// group makes c a noun with the given verbs. The noun without a verb is a usage error, and an
// unknown verb produces a suggestion.
func (a *app) group(c *cobra.Command, verbs ...*cobra.Command) *cobra.Command {
	c.AddCommand(verbs...)
	c.Args = cobra.ArbitraryArgs
	c.SuggestionsMinimumDistance = 2
	c.RunE = func(c *cobra.Command, args []string) error {
		if len(args) == 0 {
			fmt.Fprintln(a.Err, strings.TrimRight(c.UsageString(), "\n"))
			return usagef(c.CommandPath()+" --help", "%smissing command", groupPrefix(c))
		}
		return unknownVerb(c, args[0])
	}
	return c
}

// unknownVerb returns the error for a word that is not a subcommand of c, and suggests the closest
// match.
func unknownVerb(c *cobra.Command, word string) error {
	next := c.CommandPath() + " --help"
	if s := c.SuggestionsFor(word); len(s) > 0 {
		next = c.CommandPath() + " " + s[0]
	}
	return usagef(next, "%sunknown command %q", groupPrefix(c), word)
}

// commandName returns the name of a command for a message that already begins with the binary's
// name.
func commandName(c *cobra.Command) string {
	return strings.TrimPrefix(c.CommandPath(), c.Root().Name()+" ")
}

// groupPrefix returns the message prefix for a command group, or "" for the root command.
func groupPrefix(c *cobra.Command) string {
	if !c.HasParent() {
		return ""
	}
	return commandName(c) + ": "
}

// Capitalize returns text with its first letter in upper case. The text must be ASCII.
func Capitalize(text string) string {
	n := min(len(text), 1)
	return strings.ToUpper(text[:n]) + text[n:]
}

// verb returns a command that takes exactly the arguments named in use.
func (a *app) verb(use, short string, run func(ctx context.Context, args []string) error) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short, Args: argsOf(use),
		RunE: func(c *cobra.Command, args []string) error {
			ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
			defer cancel()
			return run(ctx, args)
		},
		ValidArgsFunction: cobra.NoFileCompletions,
	}
}

// argsOf returns a validator that checks the number of arguments against the words that follow the
// verb in use.
func argsOf(use string) cobra.PositionalArgs {
	var need, may []string
	for _, w := range strings.Fields(use)[1:] {
		if strings.HasPrefix(w, "[") {
			may = append(may, w)
		} else {
			need = append(need, w)
		}
	}
	return func(c *cobra.Command, args []string) error {
		if len(args) < len(need) {
			return usagef(c.CommandPath()+" --help", "%s: missing %s", commandName(c), strings.Join(need[len(args):], " "))
		}
		if n := len(need) + len(may); len(args) > n {
			return usagef(c.CommandPath()+" --help", "%s: too many arguments: %q", commandName(c), args[n])
		}
		for i, s := range args {
			if s == "" && i < len(need) {
				return usagef(c.CommandPath()+" --help", "%s: %s is empty", commandName(c), need[i])
			}
		}
		return nil
	}
}

// client returns the API client that the flags select.
func (a *app) client() (*api.Client, error) {
	if a.cl != nil {
		return a.cl, nil
	}
	if a.addr == "" {
		a.cl = api.Dial(a.socket)
		return a.cl, nil
	}
	var err error
	a.cl, err = a.remoteClient()
	return a.cl, err
}

// hostStatus returns the cluster status, with the node name and version of the queried clusterd.
func (a *app) hostStatus(ctx context.Context) (api.Status, error) {
	c, err := a.client()
	if err != nil {
		return api.Status{}, err
	}
	return api.HostStatus(ctx, c)
}

// confirm prompts for confirmation before a destructive action. Without a terminal it refuses,
// because a script must pass --yes and piped input must not confirm by accident.
func (a *app) confirm(ctx context.Context, what string) error {
	if a.yes {
		return nil
	}
	if !isTerminal(a.In) {
		return api.Errorf(api.CodeRefused, "repeat the command with --yes",
			"%s: confirmation is required, but standard input is not a terminal", what)
	}
	fmt.Fprintf(a.Err, "%s? [y/N] ", what)
	line, err := readLine(ctx, a.In)
	if err != nil && line == "" {
		fmt.Fprintln(a.Err)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if s := strings.ToLower(strings.TrimSpace(line)); s != "y" && s != "yes" {
		fmt.Fprintln(a.Err, "Aborted.")
		return exitStatus(1)
	}
	return nil
}

// readLine reads one line byte by byte, so that it consumes nothing beyond the line from a reader
// that is used again later. It returns early when ctx is done, because SIGINT cancels ctx but would
// not otherwise interrupt a read from a terminal.
func readLine(ctx context.Context, r io.Reader) (string, error) {
	var b strings.Builder
	var p [1]byte
	for b.Len() < 4096 {
		if f, ok := r.(*os.File); ok {
			if err := waitReadable(ctx, int(f.Fd())); err != nil {
				return "", err
			}
		}
		n, err := r.Read(p[:])
		if n == 1 {
			if p[0] == '\n' {
				return b.String(), nil
			}
			b.WriteByte(p[0])
		}
		if err != nil {
			return b.String(), err
		}
	}
	return b.String(), nil
}

func waitReadable(ctx context.Context, fd int) error {
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		n, err := unix.Poll(p, 100)
		if n > 0 || err != nil && !errors.Is(err, unix.EINTR) {
			return nil // data, EOF or an error; Read reports which
		}
	}
}
