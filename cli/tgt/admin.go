package tgt

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

const defaultConf = "/etc/tgt/targets.conf"

var adminOptions = []getopt.Option{
	getopt.Flag("execute", 'e'), getopt.Value("delete", 0), getopt.Value("offline", 0),
	getopt.Value("ready", 0), getopt.Value("update", 0), getopt.Flag("show", 's'), getopt.Value("conf", 'c'),
	getopt.Flag("ignore-errors", 0), getopt.Flag("force", 'f'), getopt.Flag("pretend", 'p'),
	getopt.Flag("dump", 0), getopt.Flag("verbose", 'v'), getopt.Flag("help", 'h'),
	getopt.Value("control-port", 'C'),
}

const adminUsage = `Usage: tgt-admin [OPTION]...
  -e, --execute             read the configuration file and apply it
      --update <value>      recreate targets from the configuration file
      --delete <value>      delete targets
      --offline <value>     take targets offline, so that they reject logins
      --ready <value>       bring targets online, so that they accept logins
                            <value>: help, ALL, tid=N or an IQN
  -s, --show                show the targets
      --dump                print the configuration, without secrets
  -c, --conf <file>         configuration file (default ` + defaultConf + `)
      --ignore-errors       continue after an error
  -f, --force               also update or delete targets that are in use
  -p, --pretend             only print the commands
  -v, --verbose             print the commands as they run
  -C, --control-port <n>    accepted and ignored: one daemon serves all targets
  -h, --help                print this help
`

// admin is one run of tgt-admin.
type admin struct {
	*session
	confFile                string
	confGiven               bool
	force, pretend, verbose bool
	ignore                  bool
	reapply                 bool // apply the file even where it was not edited (--update, --import)
	applied                 *appliedRecord
	volumes                 []string // volumes that existed before this run
}

// exit is an error that carries the exit code of a run that has already printed all its output.
type exit int

func (e exit) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// Admin runs tgt-admin and returns its exit code.
func Admin(ctx context.Context, args []string, o IO) int {
	ctx, cancel := context.WithTimeout(ctx, 10*timeout)
	defer cancel()
	a := &admin{session: newSession(ctx, "tgt-admin", o), confFile: defaultConf}
	defer a.cl.Close()
	err := a.run(args)
	var e exit
	if errors.As(err, &e) {
		return int(e)
	}
	return a.report(err)
}

func (a *admin) run(args []string) error {
	if len(args) == 0 {
		a.print(adminUsage)
		return nil
	}
	ps, err := perlopt(adminOptions, args)
	if err != nil {
		fmt.Fprintf(a.Err, "%v\n", err)
		return exit(1) // the original tool ignores the option and continues
	}
	acts := map[string]string{}
	port := ""
	for _, p := range ps {
		switch p.Long {
		case "":
			// The original tool ignores operands. Reject them, because a user who names a file here
			// means --conf.
			return usage("tgt-admin: unexpected argument '%s'", p.Arg)
		case "help":
			a.print(adminUsage)
			return nil
		case "conf":
			a.confFile, a.confGiven = p.Arg, true
		case "force":
			a.force = true
		case "pretend":
			a.pretend = true
		case "verbose":
			a.verbose = true
		case "ignore-errors":
			a.ignore = true
		case "control-port":
			port = p.Arg
		default:
			acts[p.Long] = p.Arg
		}
	}
	p := &plan{port: port}
	if _, ok := acts["show"]; ok {
		return exit(Tgtadm(a.ctx, []string{"--op", "show", "--mode", "target"}, a.IO))
	}
	for _, act := range []string{"execute", "delete", "update", "dump", "offline", "ready"} {
		v, ok := acts[act]
		if !ok {
			continue
		}
		switch act {
		case "execute":
			return a.add(p)
		case "delete":
			return a.delete(p, v)
		case "update":
			return a.update(p, v)
		case "dump":
			return a.dump()
		}
		if _, also := acts["ready"]; also && act == "offline" {
			a.printf("Invalid value (you can't use both ready and offline)!\n")
			return exit(1)
		}
		return a.state(p, act, v)
	}
	a.printf("No action specified.\n")
	return nil
}

func (a *admin) load() (*conf, error) {
	es, notes, err := readConf(disk, a.confFile)
	if errors.Is(err, fs.ErrNotExist) && es == nil {
		if _, serr := os.Stat(a.confFile); errors.Is(serr, fs.ErrNotExist) {
			fmt.Fprintf(a.Err, "Config file %s not found. Exiting...\n", a.confFile)
			return nil, exit(2)
		}
	}
	var c *conf
	if err == nil {
		c, err = interpretConf(es)
	}
	if err != nil {
		fmt.Fprintf(a.Err, "tgt-admin: %v\n", err)
		return nil, exit(1)
	}
	a.ignore = a.ignore || c.ignoreErrors
	if len(c.faults) > 0 && !a.ignore {
		for _, err := range c.faults {
			fmt.Fprintf(a.Err, "tgt-admin: %s\n", printable.Line(err.Error()))
		}
		return nil, exit(1)
	}
	a.printNotes(append(notes, c.notes...))
	return c, nil
}

// printNotes prints the notes about directives that are ignored or behave differently here.
func (a *admin) printNotes(notes []string) {
	for _, n := range notes {
		fmt.Fprintf(a.Err, "%s: note: %s\n", a.name, printable.Line(n))
	}
}

// begin reads the cluster status, the accounts and the record of previously applied files. It
// rejects values that conflict with the cluster before anything has been changed.
func (a *admin) begin(p *plan, c *conf) error {
	if p.port == "" {
		p.port = c.controlPort
	}
	if a.confGiven {
		p.comment("# Using %s as configuration file\n", a.confFile)
	}
	st, err := a.status()
	if err != nil {
		return err
	}
	as, err := a.accounts()
	if err != nil {
		return err
	}
	p.there = map[string]bool{}
	for _, x := range as {
		p.there[x.Name] = true
	}
	p.known = maps.Clone(p.there)
	for _, v := range st.Volumes {
		a.volumes = append(a.volumes, v.Name)
	}
	a.applied = loadApplied(appliedFile(a.Socket), st.UUID)
	p.secretApplied = func(u [2]string) bool { return !a.reapply && a.applied.has(u) }
	if err := a.checkConflicts(c); err != nil && !a.ignore {
		fmt.Fprintf(a.Err, "%s: %v\n", a.name, err)
		return exit(1)
	}
	return nil
}

// checkConflicts returns an error if the configuration uses a tid or a disk that another target
// already has.
func (a *admin) checkConflicts(c *conf) error {
	type place struct {
		iqn string
		lun *confLUN
	}
	users := map[string]place{} // by disk
	for _, t := range c.targets {
		have := a.byName(t.iqn)
		for i := range a.st.Targets {
			if o := &a.st.Targets[i]; have == nil && t.tid != 0 && o.TID == t.tid {
				return t.at.errorf("controller_tid %d of %s is already used by target %s", t.tid, t.iqn, o.IQN)
			}
		}
		for _, l := range t.luns {
			store, err := storeOf(l.path)
			if err != nil || strings.HasPrefix(l.path, "volume:") {
				continue // reported when the LUN is created or skipped
			}
			other, taken := users[a.diskOf(store)]
			users[a.diskOf(store)] = place{t.iqn, l}
			if v := a.volumeOn(store); !taken && v != nil {
				for _, x := range v.LUNs {
					if iqn, _, _ := strings.Cut(x, "/"); !c.has(iqn) {
						other, taken = place{iqn: iqn}, true
					}
				}
			}
			if taken && !l.share && (other.lun == nil || !other.lun.share) {
				return l.at.errorf("%s %s is already used by target %s: set allow-in-use yes to share it between both targets",
					l.at.key, l.path, other.iqn)
			}
		}
	}
	return nil
}

func (a *admin) byName(iqn string) *api.Target {
	for i := range a.st.Targets {
		if strings.EqualFold(a.st.Targets[i].IQN, iqn) {
			return &a.st.Targets[i]
		}
	}
	return nil
}

// tids returns a function that assigns tids. A target without a configured tid gets one more than
// the highest so far, skipping the tids that the configuration assigns explicitly.
func (a *admin) tids(c *conf) func(t *confTarget) int {
	kept := map[int]bool{}
	for _, t := range c.targets {
		kept[t.tid] = true
	}
	last := 0
	for _, t := range a.st.Targets {
		last = max(last, t.TID)
	}
	return func(t *confTarget) int {
		n := t.tid
		if n == 0 {
			for n = last + 1; kept[n]; {
				n++
			}
		}
		last = max(last, n)
		return n
	}
}

// discovery plans the binding of the discovery accounts that are not bound yet.
func (a *admin) discovery(p *plan, c *conf) error {
	as, err := a.accounts()
	if err != nil {
		return err
	}
	bound := map[string]bool{}
	for _, x := range as {
		for _, b := range x.Bindings {
			if b.Target == discovery {
				bound[b.Direction+" "+x.Name] = true
			}
		}
	}
	_, read := a.applied.Targets[discovery]
	for _, u := range c.incoming {
		if a.reapply || read || !bound["incoming "+u[0]] {
			p.secret(u)
		}
		if p.account(u); !bound["incoming "+u[0]] {
			p.runAs("--mode account --op bind --user="+u[0]+" ", "--mode", "account", "--op", "bind", "--user="+u[0])
		}
	}
	if u := c.outgoing; u != nil {
		if a.reapply || read || !bound["outgoing "+u[0]] {
			p.secret(*u)
		}
		if p.account(*u); !bound["outgoing "+u[0]] {
			p.runAs("--mode account --op bind --user="+u[0]+"  --outgoing", "--mode", "account", "--op", "bind",
				"--user="+u[0], "--outgoing")
		}
	}
	a.isns(p, c)
	if !c.driver {
		p.comment("# default-driver not defined, defaulting to iscsi.\n")
	}
	return nil
}

// isns plans the changes that make the iSNS registration match the file.
func (a *admin) isns(p *plan, c *conf) {
	if len(c.isns) == 0 {
		return
	}
	now, err := a.registration()
	for _, kv := range isnsOrder(c.isns) {
		if err != nil || now[kv[0]] != kv[1] {
			p.run("--op", "update", "--mode", "sys", "--name", kv[0], "--value", kv[1])
		}
	}
}

func (a *admin) add(p *plan) error {
	c, err := a.load()
	if err != nil {
		return err
	}
	if err := a.begin(p, c); err != nil {
		return err
	}
	if err := a.discovery(p, c); err != nil {
		return err
	}
	if err := a.planTargets(p, c, "!"); err != nil {
		return err
	}
	if len(c.targets) > 0 {
		p.comment("")
		a.listUnconfigured(p, c)
	}
	return a.execute(p, c)
}

// planTargets plans the creation of the file's missing targets, and applies the file's edits to the
// existing ones.
func (a *admin) planTargets(p *plan, c *conf, mark string) error {
	tid, counted := a.tids(c), false
	edit := func(t *confTarget, have *api.Target, was targetSettings) error {
		if !counted {
			if err := a.refreshSessionCounts(); err != nil {
				return err
			}
			counted = true
		}
		p.secrets(t)
		a.edit(p, t, have, was)
		return nil
	}
	for _, t := range c.targets {
		have := a.byName(t.iqn)
		if have == nil {
			p.secrets(t)
			p.add(t, tid(t))
			continue
		}
		p.comment("# Target %s already exists%s", t.iqn, mark)
		if t.alias != "" && t.alias != have.Alias {
			p.warn("# The alias of %s remains %q: an alias can be set only when the target is created", t.iqn, have.Alias)
		}
		was, read := a.applied.Targets[key(t.iqn)]
		now, there := a.applied.of(t), a.currentSettings(have)
		lacks := now.differences(&there)
		if !read && !a.reapply {
			lacks = append(lacks, a.otherSecrets(t, &there)...)
		}
		switch {
		case read && !reflect.DeepEqual(was, now), !read && a.reapply:
			if err := edit(t, have, was); err != nil {
				return err
			}
		case !read && len(lacks) > 0:
			// Only warn. The cluster can also be changed by other commands, so it is unknown
			// whether the file or the cluster is newer.
			p.warn("# Target %s differs from %s in: %s. To apply the file, run tgt-admin --update %s -c %s",
				t.iqn, a.confFile, strings.Join(lacks, ", "), t.iqn, a.confFile)
			p.skip(t.iqn)
		}
	}
	return nil
}

// listUnconfigured lists the targets that are not in the configuration. The original tool removes
// such targets. They are kept here, because other nodes or other users may have created them.
func (a *admin) listUnconfigured(p *plan, c *conf) {
	for i := range a.st.Targets {
		if !c.has(a.st.Targets[i].IQN) {
			p.comment("# Target %s is not in the configuration file; --delete removes it", a.st.Targets[i].IQN)
		}
	}
}

func (c *conf) has(iqn string) bool {
	return slices.ContainsFunc(c.targets, func(t *confTarget) bool { return strings.EqualFold(t.iqn, iqn) })
}

// byTID returns the target selected by a value of the form "tid=N", or nil.
func (a *admin) byTID(v string) *api.Target {
	for i := range a.st.Targets {
		if v == fmt.Sprintf("tid=%d", a.st.Targets[i].TID) {
			return &a.st.Targets[i]
		}
	}
	return nil
}

const (
	helpHead = "      --%[1]s <value>\t\t%[1]s all or selected targets\n"
	helpUse  = "\t\t\t\tThe target will be %[2]s only if it's not used\n\t\t\t\t(no initiator is connected to it).\n" +
		"\t\t\t\tIf you want to %[1]s targets which are in use,\n\t\t\t\tyou have to add \"--force\" flag.\n"
	helpTail = "\nExample usage:\n      --%[1]s help\t      - display this help\n      --%[1]s ALL\t      - %[1]s all targets\n" +
		"      --%[1]s tid=4\t      - %[1]s target 4 (target with tid 4)\n" +
		"      --%[1]s iqn.2008-08.com.example:some.target - %[1]s this target\n\n"
)

func (a *admin) help(act string) error {
	text := helpHead + helpTail
	if act == "delete" || act == "update" {
		text = helpHead + helpUse + helpTail
	}
	a.print(fmt.Sprintf(text, act, act+"d")) // "deleted", "updated"
	return nil
}

func (a *admin) update(p *plan, v string) error {
	if v == "help" {
		return a.help("update")
	}
	a.reapply = true
	c, err := a.load()
	if err != nil {
		return err
	}
	if err := a.begin(p, c); err != nil {
		return err
	}
	if err := a.refreshSessionCounts(); err != nil {
		return err
	}
	if strings.HasPrefix(v, "tid=") {
		t := a.byTID(v)
		if t == nil {
			a.printf("There is no target with tid %s, can't continue!\n", v[len("tid="):])
			return exit(1)
		}
		v = t.IQN
	}
	if v != "ALL" && a.byName(v) == nil && !c.has(v) {
		a.printf("Target %s is currently not configured\nand does not exist in the config file - can't continue!\n", v)
		return exit(1)
	}
	if err := a.discovery(p, c); err != nil {
		return err
	}
	tid := a.tids(c)
	for _, t := range c.targets {
		if v != "ALL" && !strings.EqualFold(v, t.iqn) {
			p.skip(t.iqn)
			continue
		}
		have := a.byName(t.iqn)
		if have != nil {
			if a.remove(p, have, "updated", t.allowInUse) {
				p.last().warn = true // always report that an edit of the file was not applied
				p.comment("")
				p.skip(t.iqn)
				continue
			}
			if t.tid == 0 {
				t.tid = have.TID // scripts depend on the tid
			}
		}
		p.secrets(t)
		p.add(t, tid(t))
		p.comment("")
	}
	if v == "ALL" || !c.has(v) {
		a.listUnconfigured(p, c)
	}
	return a.execute(p, c)
}

// remove plans the deletion of a target. If the target is in use, it plans only a comment and
// returns true.
func (a *admin) remove(p *plan, t *api.Target, what string, allow bool) (inUse bool) {
	if t.Sessions > 0 && !a.force && !allow {
		p.comment("# Target with tid %d (%s) is in use, it won't be %s.", t.TID, t.IQN, what)
		return true
	}
	p.comment("# Removing target: %s", t.IQN)
	args := []string{"--mode", "target", "--op", "delete", fmt.Sprintf("--tid=%d", t.TID)}
	if t.Sessions > 0 {
		args = append(args, "--force")
	}
	p.run(args...)
	if what == "updated" {
		// Keep the volumes and reuse them for the recreated LUNs, because hosts identify a disk by
		// its volume.
		p.last().keep = true
		for _, l := range t.LUNs {
			p.kept = append(p.kept, l.Volume)
		}
	}
	p.comment("")
	return false
}

func (a *admin) delete(p *plan, v string) error {
	if v == "help" {
		return a.help("delete")
	}
	if _, err := a.status(); err != nil {
		return err
	}
	if err := a.refreshSessionCounts(); err != nil {
		return err
	}
	switch t := a.byName(v); {
	case v == "ALL":
		for i := range a.st.Targets {
			a.remove(p, &a.st.Targets[i], "deleted", false)
		}
	case strings.HasPrefix(v, "tid="):
		if t = a.byTID(v); t == nil {
			p.comment("# Target with tid %s does not exist!", v[len("tid="):])
			break
		}
		a.remove(p, t, "deleted", false)
	case t == nil:
		p.comment("# Target with name %s does not exist!", v)
	default:
		a.remove(p, t, "deleted", false)
	}
	return a.execute(p, nil)
}

func (a *admin) state(p *plan, act, v string) error {
	if v == "help" {
		return a.help(act)
	}
	if _, err := a.status(); err != nil {
		return err
	}
	set := func(tid string, more ...string) {
		args := append([]string{"--op", "update", "--mode", "target", "--tid=" + tid}, more...)
		p.run(append(args, "-n", "state", "-v", act)...)
	}
	switch tid, ok := strings.CutPrefix(v, "tid="); {
	case v == "ALL":
		for i := range a.st.Targets {
			set(fmt.Sprint(a.st.Targets[i].TID))
		}
	case ok:
		set(tid)
	default:
		t := a.byName(v)
		if t == nil {
			a.printf("There is no target with name \"%s\", can't %s it!\n", v, act)
			return exit(1)
		}
		tid := fmt.Sprintf("--tid=%d", t.TID)
		p.runAs("--op update --mode target "+tid+` --name="`+v+`" -n state -v `+act, "--op", "update", "--mode",
			"target", tid, "-n", "state", "-v", act)
	}
	return a.execute(p, nil)
}

// dump prints a targets.conf that recreates the current configuration, except for the secrets.
func (a *admin) dump() error {
	st, err := a.status()
	if err != nil {
		return err
	}
	as, err := a.accounts()
	if err != nil {
		return err
	}
	const secret = "PLEASE_CORRECT_THE_PASSWORD"
	discovery := ""
	for _, x := range as {
		for _, b := range x.Bindings {
			if b.Target == "discovery" {
				discovery += fmt.Sprintf("%sdiscoveryuser %s %s\n", b.Direction, printable.Line(x.Name), secret)
			}
		}
	}
	if len(st.Targets) > 0 || discovery != "" {
		a.print("default-driver iscsi\n\n" + discovery)
	}
	ts := slices.DeleteFunc(slices.Clone(st.Targets), func(t api.Target) bool { // those of a check or a drill will be gone
		if len(t.LUNs) != 1 || !strings.Contains(t.IQN, ".scratch-") {
			return false
		}
		v := a.volume(t.LUNs[0].Volume)
		return v != nil && v.Labels[api.LabelScratch] != ""
	})
	slices.SortFunc(ts, func(x, y api.Target) int { return x.TID - y.TID })
	for _, t := range ts {
		a.printf("<target %s>\n", t.IQN)
		for i, l := range t.LUNs {
			b := backing(a.volume(l.Volume), l.Volume)
			if strings.ContainsAny(b, "# \t\\") {
				b = `"` + escape.Replace(b) + `"`
			}
			plain := l.LUN == i+1 && !l.ReadOnly && !l.Removable && !l.NoCache && blockSize(a.volume(l.Volume)) == 512
			if plain {
				a.printf("\tbacking-store %s\n", b)
				continue
			}
			a.printf("\t<backing-store %s>\n\t\tlun %d\n", b, l.LUN)
			if n := blockSize(a.volume(l.Volume)); n != 512 {
				a.printf("\t\tblock-size %d\n", n)
			}
			if l.ReadOnly {
				a.printf("\t\treadonly 1\n")
			}
			if l.Removable {
				a.printf("\t\tremovable 1\n")
			}
			if l.NoCache {
				a.printf("\t\twrite-cache off\n")
			}
			a.printf("\t</backing-store>\n")
		}
		for _, n := range t.Incoming {
			a.printf("\tincominguser %s %s\n", n, secret)
		}
		if t.Outgoing != "" {
			a.printf("\toutgoinguser %s %s\n", t.Outgoing, secret)
		}
		for _, p := range api.TargetParams {
			if v, ok := t.Params[p.Name]; ok {
				a.printf("\t%s %s\n", p.Name, v)
			}
		}
		if t.Offline {
			a.printf("\tstate offline\n")
		}
		addrs, names := split(&t.ACL)
		if (len(addrs)+len(names) == 0 || isClosed(&t.ACL)) && !t.Offline {
			// Like the original tool, --execute allows all initiators if a target has no rule. The file
			// cannot express a closed ACL either.
			a.printf("\t# no initiator may log in; add an access rule and remove the next line\n\tstate offline\n")
		}
		if isClosed(&t.ACL) {
			a.print("\t# the ACL is closed, which this file cannot express: the next rules would admit every host that matches them\n")
		}
		for _, x := range addrs {
			a.printf("\tinitiator-address %s\n", x)
		}
		for _, x := range names {
			if account := t.ACL.Accounts[x]; account != "" {
				a.printf("\t# the next name may use only the account %s, which this file cannot express; restore that with %s\n",
					account, tieCommand(t.IQN, x, account))
			}
			a.printf("\tinitiator-name %s\n", x)
		}
		a.printf("</target>\n\n")
	}
	return nil
}

func blockSize(v *api.Volume) int {
	if v == nil {
		return 512
	}
	return v.BlockSize
}
