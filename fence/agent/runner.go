package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/redact"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// Config configures a Runner. The zero value of each field is valid.
type Config struct {
	// Node is the name of the node on which the runner runs. The runner never fences this node, and
	// unfences only this node.
	Node string
	// Dirs are searched for agents, in order. Nil means DefaultDirs. $PATH is not used, because
	// anyone who can change it could choose the program that fences.
	Dirs []string
	// Env has additional NAME=VALUE variables for the agents. Agents inherit nothing from this
	// process's environment, so that fencing does not depend on the environment of a user who
	// started the daemon by hand.
	Env []string
	// Clock is the clock to use. Nil means the system clock.
	Clock env.Clock
	// Builtin has the built-in agents by name: scsi, sbd. Their names have no fence_ prefix, so
	// they cannot shadow an external agent.
	Builtin map[string]Builtin
}

// DefaultDirs are the directories in which Debian and administrators install agents.
var DefaultDirs = []string{"/usr/local/sbin", "/usr/sbin", "/sbin"}

// DefaultTimeout matches Pacemaker's stonith-timeout. It also applies to the metadata action,
// because a node that has lost its peers is busy, and an interpreter can be slow to start.
const DefaultTimeout = 60 * time.Second

// Runner runs agents. It is safe for concurrent use.
type Runner struct {
	cfg Config

	mu    sync.Mutex
	cache map[string]cached // by path
}

type cached struct {
	mtime time.Time
	size  int64
	meta  *Metadata
}

// New returns a Runner. It starts nothing and holds nothing open.
func New(cfg Config) *Runner {
	if cfg.Dirs == nil {
		cfg.Dirs = DefaultDirs
	}
	if cfg.Clock == nil {
		cfg.Clock = env.Real{}
	}
	return &Runner{cfg: cfg, cache: map[string]cached{}}
}

// Request is one run of one agent.
type Request struct {
	Agent  string // for example, fence_ipmilan
	Action Action // required
	// Target is the node to act on, and is sent as nodename=. It is required for off, on, reboot,
	// and the status of one node.
	Target string
	// Plug is the device's name for the node. Empty means Target, unless Params already has a plug.
	// It is sent as plug= or port=, whichever the agent advertises.
	Plug string
	// Params are the options of the device together with its options for this node, under old or
	// new names. Set the action with Action, not with the options "action" or "option".
	Params map[string]string
	// Secrets are values that are masked in the output, in addition to the passwords in Params.
	Secrets []string
	// Delay postpones the action, so that two nodes that fence each other do not act at the same
	// time. It is sent as delay= if the agent supports that option. Otherwise the runner waits.
	Delay time.Duration
	// Timeout limits the run, excluding the delay. Zero means DefaultTimeout.
	Timeout time.Duration
}

// Power is the state of a plug as reported by an agent.
type Power string

// These are the power states. For a fabric agent, on and off refer to storage access.
const (
	PowerUnknown Power = "unknown"
	PowerOn      Power = "on"
	PowerOff     Power = "off"
)

// Result is the result of a run. Only Outcome determines whether the run succeeded.
type Result struct {
	Outcome  fencing.Outcome // OK, Failed or TimedOut
	ExitCode int             // -1 if the agent was killed or did not start
	// Power is set by status and monitor. Exit status 2 means that the device responds and the plug
	// is off.
	Power Power
	// Output is the tail of both output streams, at most MaxOutput bytes, with secrets masked.
	Output string
	// Why is a one-line, human-readable reason for a failure. It is empty on success.
	Why  string
	Took time.Duration
	// Notes are the notes that Metadata.Resolve returned.
	Notes []string
	// Cancelled means that the context was canceled, and Outcome is Failed. The caller knows the
	// cause, such as the expiry of its node's lease.
	Cancelled bool
}

// OK reports whether the action is known to be complete.
func (r Result) OK() bool { return r.Outcome == fencing.OK }

// End returns the record that completes an attempt in the replicated history.
func (r Result) End(attempt uint64, now time.Time) fencing.FenceEnd {
	out := r.Output
	if r.Why != "" {
		out = r.Why + "\n" + out
	}
	if len(out) > fencing.MaxOutput {
		out = strings.ToValidUTF8(out[:fencing.MaxOutput], "")
	}
	return fencing.FenceEnd{Now: now, Attempt: attempt, Outcome: r.Outcome, ExitCode: r.ExitCode, Output: out}
}

// These errors reject a request before the action is started.
var (
	ErrNotFound      = errors.New("fence agent is not installed")
	ErrNoAction      = errors.New("no action specified (an agent would default to rebooting the node)")
	ErrNotAdvertised = errors.New("fence agent does not advertise the action")
	ErrSelf          = errors.New("a node cannot fence itself")
	ErrOnTarget      = errors.New("must run on the node that it applies to")
	ErrParam         = errors.New("invalid option")
)

func refuse(kind fsm.ErrKind, q Request, err error, next string) error {
	return &refusal{&fsm.Error{Kind: kind, Op: strings.TrimSpace("run " + q.Agent + " " + string(q.Action)),
		Object: q.Target, Why: err.Error(), Next: next}, err}
}

// refusal is an error that has the exit code of its kind and also matches the sentinel error that
// it wraps.
type refusal struct {
	kind  *fsm.Error
	cause error
}

func (r *refusal) Error() string   { return r.kind.Error() }
func (r *refusal) Unwrap() []error { return []error{r.kind, r.cause} }

var agentName = regexp.MustCompile(`^fence_[A-Za-z0-9_.-]+$`)

// Find returns the path of an agent.
func (r *Runner) Find(name string) (string, error) {
	if !agentName.MatchString(name) {
		return "", fmt.Errorf("%w: invalid agent name %q: must start with fence_", ErrNotFound, name)
	}
	for _, d := range r.cfg.Dirs {
		p := filepath.Join(d, name)
		if st, err := os.Stat(p); err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0 {
			return p, nil
		}
	}
	return "", fmt.Errorf("%w: %s not found in %s", ErrNotFound, name, strings.Join(r.cfg.Dirs, ", "))
}

// Installed returns the sorted names of the available agents.
func (r *Runner) Installed() ([]string, error) {
	seen := map[string]bool{}
	for name := range r.cfg.Builtin {
		seen[name] = true
	}
	for _, d := range r.cfg.Dirs {
		l, err := os.ReadDir(d)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("list fence agents: %w", err)
		}
		for _, e := range l {
			if _, err := r.Find(e.Name()); agentName.MatchString(e.Name()) && err == nil {
				seen[e.Name()] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(seen)), nil
}

// Metadata returns an agent's metadata. It runs the agent for that, and caches the result until the
// agent's file changes.
func (r *Runner) Metadata(ctx context.Context, name string) (*Metadata, error) {
	if b := r.cfg.Builtin[name]; b != nil {
		return b.Metadata(), nil
	}
	path, err := r.Find(name)
	if err != nil {
		return nil, err
	}
	st, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("read metadata of %s: %w", name, err)
	}
	r.mu.Lock()
	c, ok := r.cache[path]
	r.mu.Unlock()
	if ok && c.mtime.Equal(st.ModTime()) && c.size == st.Size() {
		return c.meta, nil
	}
	in, err := input(GetMetadata, nil)
	if err != nil {
		return nil, err
	}
	out := &fullOutput{max: maxMetadata}
	// A wrapper may print its own messages on stderr, so only stdout is parsed.
	x, err := execute(ctx, r.cfg.Clock, path, r.cfg.Env, in, DefaultTimeout, out, newTail(nil))
	if err != nil {
		return nil, fmt.Errorf("read metadata of %s: %w", name, err)
	}
	if x.outcome != fencing.OK || x.exit != 0 {
		return nil, fmt.Errorf("read metadata of %s: %w: %s", name, ErrMetadata, x.why)
	}
	b, over := out.bytes()
	if over {
		return nil, fmt.Errorf("read metadata of %s: %w: more than %d bytes", name, ErrMetadata, maxMetadata)
	}
	m, err := ParseMetadata(b)
	if err != nil {
		return nil, fmt.Errorf("read metadata of %s: %w", name, err)
	}
	if m.Name == "" {
		m.Name = name
	}
	r.mu.Lock()
	r.cache[path] = cached{st.ModTime(), st.Size(), m}
	r.mu.Unlock()
	return m, nil
}

// Run runs one action. It returns an error if the request is rejected or a local failure prevents
// the agent from starting. Anything that happens later is reported in the Result. When ctx is done,
// the agent and its children are killed, and the result is Failed and Cancelled.
func (r *Runner) Run(ctx context.Context, q Request) (Result, error) {
	res, _, err := r.run(ctx, q, 0)
	return res, err
}

func (r *Runner) run(ctx context.Context, q Request, keep int) (Result, []byte, error) {
	path, in, p, err := r.prepare(ctx, q)
	if err != nil {
		return Result{}, nil, err
	}
	timeout := q.Timeout
	if timeout <= 0 {
		timeout = DefaultTimeout
	}
	start := r.cfg.Clock.Now()
	if p.waitHere > 0 {
		if err := r.cfg.Clock.Sleep(ctx, p.waitHere); err != nil {
			_ = in.Close() // an unread memfd
			return Result{Outcome: fencing.Failed, ExitCode: -1, Power: PowerUnknown, Cancelled: true,
				Why: q.Agent + " was not started: " + context.Cause(ctx).Error(), Took: r.cfg.Clock.Now().Sub(start),
				Notes: p.notes}, nil, nil
		}
	}
	secrets := p.secrets
	t := newTail(secrets)
	var out *fullOutput
	if keep > 0 {
		out = &fullOutput{max: keep}
	}
	var x runResult
	if b := r.cfg.Builtin[q.Agent]; b != nil {
		x, err = call(ctx, r.cfg.Clock, b, q.Action, in, timeout+p.delay, out, t)
	} else {
		x, err = execute(ctx, r.cfg.Clock, path, r.cfg.Env, in, timeout+p.delay, out, t)
	}
	if err != nil {
		return Result{}, nil, fmt.Errorf("run %s %s: %w", q.Agent, q.Action, err)
	}
	res := Result{Outcome: x.outcome, ExitCode: x.exit, Power: PowerUnknown, Output: t.String(),
		Why: maskSecrets(x.why, 0, secrets), Took: r.cfg.Clock.Now().Sub(start), Notes: p.notes, Cancelled: x.cancelled}
	if q.Action == Status || q.Action == Monitor {
		// FenceAgentAPI: 0 is on, 2 is "reachable and off", and any other status is inconclusive.
		switch {
		case x.outcome == fencing.OK && q.Action == Status:
			res.Power = PowerOn
		case x.exit == 2 && x.outcome == fencing.Failed:
			res.Outcome, res.Power, res.Why = fencing.OK, PowerOff, ""
		}
	}
	if q.Action == Off && res.OK() && strings.Contains(res.Output, "Already OFF") {
		// "Already OFF" is conclusive for a power agent. From an agent that needs unfencing, it
		// only means that the node has no key. That is also the case if no node was ever unfenced,
		// and every node can then write.
		if m, err := r.Metadata(ctx, q.Agent); err != nil {
			return res, nil, err
		} else if must, _ := m.Unfences(); must {
			res.Outcome = fencing.Failed
			res.Why = q.Agent + " reported that " + q.Target +
				" was already off, so no access was revoked; this does not confirm the fence, " +
				"because the node may still be able to write"
		}
	}
	var b []byte
	if out != nil {
		var over bool
		if b, over = out.bytes(); over {
			return res, nil, fmt.Errorf("run %s %s: more than %d bytes of output", q.Agent, q.Action, keep)
		}
	}
	return res, b, nil
}

type prepared struct {
	notes    []string
	secrets  []string
	delay    time.Duration // the delay that the agent itself applies
	waitHere time.Duration
}

// prepare validates a request and builds the agent's input.
func (r *Runner) prepare(ctx context.Context, q Request) (path string, in *os.File, p prepared, err error) {
	if q.Action == "" {
		return "", nil, p, refuse(fsm.KindInvalid, q, ErrNoAction, "")
	}
	if r.cfg.Builtin[q.Agent] == nil {
		if path, err = r.Find(q.Agent); err != nil {
			return "", nil, p, refuse(fsm.KindNotFound, q, err, "install the fence-agents package")
		}
	}
	m, err := r.Metadata(ctx, q.Agent)
	if err != nil {
		return "", nil, p, err
	}
	info, ok := m.Action(q.Action)
	if !ok {
		var has []string
		for _, a := range m.Actions {
			has = append(has, string(a.Name))
		}
		return "", nil, p, refuse(fsm.KindInvalid, q,
			fmt.Errorf("%w; supported actions: %s", ErrNotAdvertised, strings.Join(has, ", ")), "")
	}
	switch q.Action {
	case Off, Reboot:
		if q.Target == "" {
			return "", nil, p, refuse(fsm.KindInvalid, q, fmt.Errorf("%w: the node to fence is missing", ErrParam), "")
		}
		if r.cfg.Node != "" && q.Target == r.cfg.Node {
			return "", nil, p, refuse(fsm.KindRefused, q, ErrSelf, "")
		}
	}
	if info.OnTarget && q.Target != r.cfg.Node {
		return "", nil, p, refuse(fsm.KindInvalid, q,
			fmt.Errorf("action %s of %s %w, but this is node %s", q.Action, q.Agent, ErrOnTarget, r.cfg.Node), "")
	}
	params, notes, err := m.Resolve(q.Params)
	if err != nil {
		return "", nil, p, refuse(fsm.KindInvalid, q, fmt.Errorf("%w: %w", ErrParam, err), "")
	}
	p.notes = notes
	if a, ok := params["action"]; ok {
		if Action(a) != q.Action {
			return "", nil, p, refuse(fsm.KindInvalid, q,
				fmt.Errorf("%w: the option action=%s conflicts with the requested action %s", ErrParam, a, q.Action), "")
		}
		delete(params, "action")
	}
	if q.Target != "" {
		params["nodename"] = q.Target
		plug := q.Plug
		if plug == "" {
			plug = q.Target
		}
		for _, n := range []string{"plug", "port"} {
			if n = m.Spelling(n); m.Knows(n) {
				if _, set := params[n]; !set || q.Plug != "" {
					params[n] = plug
				}
				break
			}
		}
	}
	if q.Delay > 0 {
		if m.Knows("delay") {
			params["delay"] = strconv.Itoa(int(math.Ceil(q.Delay.Seconds())))
		} else {
			p.waitHere = q.Delay
		}
	}
	if s, ok := params["delay"]; ok {
		// A configured delay must not count against the timeout.
		n, err := strconv.ParseFloat(s, 64)
		if err != nil || n < 0 || n > 3600 {
			return "", nil, p, refuse(fsm.KindInvalid, q,
				fmt.Errorf("%w: delay=%q: must be between 0 and 3600 seconds", ErrParam, s), "")
		}
		n = math.Ceil(n) // agents take whole seconds only
		params["delay"] = strconv.Itoa(int(n))
		p.delay = time.Duration(n) * time.Second
	}
	p.secrets = append(p.secrets, q.Secrets...)
	for k, v := range params {
		if Secret(k) {
			p.secrets = append(p.secrets, v)
		}
		p.secrets = append(p.secrets, redact.Passwords(v)...)
	}
	if in, err = input(q.Action, params); err != nil {
		return "", nil, p, refuse(fsm.KindInvalid, q, err, "")
	}
	return path, in, p, nil
}

// Plug is one line of the output of list or list-status.
type Plug struct {
	ID    string
	Alias string
	Power Power
}

// List returns the plugs of a device. With status it also returns their power states, which
// requires that the agent advertises list-status.
func (r *Runner) List(ctx context.Context, q Request, status bool) ([]Plug, Result, error) {
	q.Action, q.Target, q.Plug = List, "", ""
	if status {
		q.Action = ListStatus
	}
	res, out, err := r.run(ctx, q, 1<<20)
	if err != nil || !res.OK() {
		return nil, res, err
	}
	sep := q.Params["separator"]
	if sep == "" {
		sep = ","
	}
	return parseList(string(out), sep, status), res, nil
}

func parseList(s, sep string, status bool) []Plug {
	var out []Plug
	for line := range strings.Lines(s) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		p := Plug{Power: PowerUnknown}
		rest := ""
		p.ID, rest, _ = strings.Cut(line, sep)
		p.Alias = rest
		if status {
			if i := strings.LastIndex(rest, sep); i >= 0 {
				p.Alias = rest[:i]
				switch strings.ToLower(strings.TrimSpace(rest[i+len(sep):])) {
				case "on":
					p.Power = PowerOn
				case "off":
					p.Power = PowerOff
				}
			}
		}
		out = append(out, p)
	}
	return out
}

// Unfence runs "on" for this node on each device whose agent requires unfencing (automatic or
// on_target in its metadata), and skips the other devices. It proceeds in order and stops at the
// first failure. Unfence sets Target and Action of each request.
func (r *Runner) Unfence(ctx context.Context, devices []Request) ([]Result, error) {
	var out []Result
	for _, q := range devices {
		m, err := r.Metadata(ctx, q.Agent)
		if err != nil {
			return out, fmt.Errorf("unfence %s: %w", r.cfg.Node, err)
		}
		if must, _ := m.Unfences(); !must {
			continue
		}
		q.Action, q.Target = On, r.cfg.Node
		res, err := r.Run(ctx, q)
		if err != nil {
			return out, fmt.Errorf("unfence %s: %w", r.cfg.Node, err)
		}
		out = append(out, res)
		if !res.OK() {
			return out, fmt.Errorf("unfence %s: %s: %s", r.cfg.Node, q.Agent, res.Why)
		}
	}
	return out, nil
}
