package tgt

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
)

// step is a tgtadm command or, if args is nil, a comment.
type step struct {
	show  string // the line as the original tool prints it, without secrets
	args  []string
	warn  bool // print the comment even without --verbose
	share bool // the backing store may be shared with another LUN
	keep  bool // keep the deleted target's volumes for reuse
	reset bool // unset the parameter
	alias string
	// made is the name of the target whose creation this step is part of.
	made string
	// rule marks a bind or an unbind of an access rule. Such steps run as one request after the next step
	// that has endsRules, because a part of the rules would admit or lock out other hosts than all of them.
	rule, endsRules bool
	rules           [][]string // the arguments of the further steps that this step includes
}

// plan is the list of steps that tgt-admin will run.
type plan struct {
	port          string          // tgtd's control port; only printed and passed on
	there         map[string]bool // accounts that exist
	known         map[string]bool // accounts that exist or that the plan creates
	steps         []step
	made          string                 // the target that is being planned
	secretApplied func(u [2]string) bool // reports whether an earlier run applied this secret
	users         [][2]string            // existing accounts whose secret is set from the file
	kept          []string               // volumes of deleted targets that are kept for reuse
	left          map[string]bool        // targets to which the file is not fully applied
}

func (p *plan) comment(format string, a ...any) {
	p.steps = append(p.steps, step{show: fmt.Sprintf(format, a...)})
}

// warn adds a comment that is printed even without --verbose.
func (p *plan) warn(format string, a ...any) {
	p.steps = append(p.steps, step{show: fmt.Sprintf(format, a...), warn: true})
}

func (p *plan) run(args ...string) { p.runAs(strings.Join(args, " "), args...) }

// runAs is like run, but prints the command as show, because the original tool prints a shell
// command line.
func (p *plan) runAs(show string, args ...string) {
	if p.port == "" {
		p.port = "0"
	}
	p.steps = append(p.steps,
		step{show: "tgtadm -C " + p.port + " " + show, args: append([]string{"-C", p.port}, args...), made: p.made})
}

// last returns the most recently added step.
func (p *plan) last() *step { return &p.steps[len(p.steps)-1] }

// account plans the creation of an account unless it exists. The arguments in lld are prepended to
// the command.
func (p *plan) account(u [2]string, lld ...string) {
	if p.known == nil {
		p.known = map[string]bool{}
	}
	if p.known[u[0]] {
		return
	}
	args := append(lld, "--mode", "account", "--op", "new", "--user="+u[0])
	p.runAs(strings.Join(args, " ")+" --password=(hidden)", append(args, "--password="+u[1])...)
	p.known[u[0]] = true
}

// secret plans to set an existing account's secret from the file, unless an earlier run already
// applied that secret.
func (p *plan) secret(u [2]string) {
	if p.there[u[0]] && !(p.secretApplied != nil && p.secretApplied(u)) {
		p.users = append(p.users, u)
	}
}

func (p *plan) secrets(t *confTarget) {
	for _, u := range t.incoming {
		p.secret(u)
	}
	if t.outgoing != nil {
		p.secret(*t.outgoing)
	}
}

// skip marks a target as not applied, so that the next run examines it again.
func (p *plan) skip(iqn string) {
	if p.left == nil {
		p.left = map[string]bool{}
	}
	p.left[key(iqn)] = true
}

// cacheOff is the parameter that the original tool sends for "write-cache off".
const (
	cacheOff = "mode_page=8:0:18:0x10" + cacheRest
	cacheOn  = "mode_page=8:0:18:0x14" + cacheRest

	cacheRest = ":0:0xff:0xff:0:0:0xff:0xff:0xff:0xff:0x80:0x14:0:0:0:0:0:0"
)

// target plans an operation on target n.
func (p *plan) target(n, op string, args ...string) {
	p.run(append([]string{"--lld", "iscsi", "--op", op, "--mode", "target", "--tid", n}, args...)...)
}

// rule plans to bind an access rule to target n or to unbind it. The caller must set endsRules on this step
// or a later one.
func (p *plan) rule(n, op string, args ...string) {
	p.target(n, op, args...)
	p.last().rule = true
}

func (p *plan) param(n, name, value string) {
	p.run("--lld", "iscsi", "--mode", "target", "--op", "update", "--tid", n, "--name", name, "--value", value)
}

// bind plans to bind an account to target n or to unbind it.
func (p *plan) bind(n, op, user string, more ...string) {
	p.run(append([]string{"--lld", "iscsi", "--mode", "account", "--op", op, "--tid=" + n, "--user=" + user}, more...)...)
}

// lunParam plans to set a LUN parameter. show is the parameter as the original tool prints it.
func (p *plan) lunParam(n string, lun int, show, kv string) {
	args := []string{"--lld", "iscsi", "--op", "update", "--mode", "logicalunit", "--tid", n,
		fmt.Sprintf("--lun=%d", lun), "--params"}
	p.runAs(strings.Join(args, " ")+" "+show, append(args, kv)...)
}

// add plans the creation of a target. Like the original tool, it orders the steps by directive
// name. The access rules take effect last, so no initiator can log in to an incomplete target.
func (p *plan) add(t *confTarget, tid int) {
	n := fmt.Sprint(tid)
	p.made = t.iqn
	defer func() { p.made = "" }()
	p.comment("# Adding target: %s", t.iqn)
	p.target(n, "new", "-T", t.iqn)
	p.last().alias = t.alias
	params := slices.Clone(t.params)
	slices.SortStableFunc(params, func(a, b [2]string) int { return strings.Compare(a[0], b[0]) })
	for _, kv := range params {
		if kv[0] != "state" {
			p.param(n, kv[0], kv[1])
		}
	}
	for _, l := range t.luns {
		p.lun(l, n)
	}
	for _, u := range t.incoming {
		p.account(u, "--lld", "iscsi")
		p.bind(n, "bind", u[0])
	}
	for _, a := range t.addresses {
		p.rule(n, "bind", "-I", a)
	}
	for _, a := range t.names {
		p.rule(n, "bind", "-Q", a)
	}
	if t.outgoing != nil {
		p.account(*t.outgoing, "--lld", "iscsi")
		p.bind(n, "bind", t.outgoing[0], "--outgoing")
	}
	for _, kv := range params {
		if kv[0] == "state" {
			p.param(n, kv[0], kv[1])
		}
	}
	// The original tool also adds ALL when there are only name rules, which makes those rules
	// ineffective.
	if len(t.addresses)+len(t.names) == 0 && !t.closed {
		p.rule(n, "bind", "-I", "ALL")
	}
	p.last().endsRules = true
}

// lun plans the creation of a LUN of target n. If the backing store does not exist, the LUN is
// skipped, so that the other LUNs are still served.
func (p *plan) lun(l *confLUN, n string) {
	if !strings.HasPrefix(l.path, "volume:") {
		if st, err := os.Stat(l.path); errors.Is(err, fs.ErrNotExist) || err == nil && st.IsDir() {
			p.steps = append(p.steps, step{show: "# Skipping device: " + l.path, warn: true})
			p.comment("# %s does not exist - please check the configuration file", l.path)
			return
		}
	}
	num := fmt.Sprint(l.number)
	args := []string{"--lld", "iscsi", "--op", "new", "--mode", "logicalunit", "--tid", n, "--lun", num, "-b"}
	show := strings.Join(args, " ") + ` "` + l.path + `"`
	args = append(args, l.path)
	for _, o := range [][2]string{{"--device-type", l.device}, {"--bstype", l.bstype}, {"--bsopts", ""},
		{"--bsoflags", l.flags}, {"--blocksize", l.block}} {
		show += " "
		if o[1] != "" {
			args = append(args, o[0], o[1])
			show += o[0] + " " + o[1]
		}
	}
	p.runAs(show, args...)
	p.last().share = l.share
	set := func(show, kv string) { p.lunParam(n, l.number, show, kv) }
	if l.cache != nil && !*l.cache {
		set(cacheOff, cacheOff)
	}
	for _, kv := range l.params {
		if kv[0] == "mode_page" {
			set("mode_page="+`"`+kv[1]+`"`, "mode_page="+kv[1])
		}
	}
	for _, kv := range l.params {
		if kv[0] != "mode_page" {
			set(kv[0]+`="`+kv[1]+`"`, kv[0]+"="+kv[1])
		}
	}
	for _, v := range l.more {
		set(`"`+v+`"`, v)
	}
	if l.cache == nil || *l.cache {
		p.comment("# Write cache is enabled (default) for lun %d.", l.number)
	}
}
