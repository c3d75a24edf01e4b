package tgt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
)

const ietUsage = `Usage: ietadm [OPTION]...
  --op new     --tid=N --params Name=IQN                        create a target (--tid=0: next free ID)
  --op new     --tid=N --lun=N --params Path=FILE[,IOMode=ro]   create a LUN
  --op new     [--tid=N] --user --params IncomingUser=U,Password=P   or OutgoingUser; omit --tid for discovery
  --op delete  --tid=N [--lun=N | --user --params IncomingUser=U | --sid=N --cid=N]
  --op show    [--tid=N] [--user]
  --op update  --tid=N --params KEY=VALUE[,KEY=VALUE]
  --import FILE [--pretend]    apply the configuration in an ietd.conf
Equivalent native commands: clusteradm target, lun, acl, account and session.
`

var ietOptions = []getopt.Option{
	getopt.Value("op", 'o'), getopt.Value("tid", 't'), getopt.Value("sid", 's'), getopt.Value("cid", 'c'),
	getopt.Value("lun", 'l'), getopt.Value("params", 'p'), getopt.Flag("user", 'u'),
	getopt.Flag("version", 'v'), getopt.Flag("help", 'h'), getopt.Value("import", 0), getopt.Flag("pretend", 0),
}

// Ietadm runs iscsitarget's ietadm and returns its exit code. The original tool is no longer
// packaged, so this command has not been compared with it.
func Ietadm(ctx context.Context, args []string, o IO) int {
	ctx, cancel := context.WithTimeout(ctx, 10*timeout)
	defer cancel()
	s := newSession(ctx, "ietadm", o)
	defer s.cl.Close()
	s.zero = true // LUN 0 is an ordinary LUN in iscsitarget
	err := s.ietadm(args)
	var e exit
	if errors.As(err, &e) {
		return int(e)
	}
	return s.report(err)
}

func (s *session) ietadm(args []string) error {
	ps, err := parseOptions("ietadm", ietOptions, args)
	if err != nil {
		return err
	}
	v := map[string]string{}
	for _, p := range ps {
		switch p.Long {
		case "":
			return usage("ietadm: unexpected argument '%s'", p.Arg)
		case "help":
			s.print(ietUsage)
			return nil
		case "version":
			s.printf("ietadm (clusterd)\n")
			return nil
		}
		if p.Long == "op" && !slices.Contains([]string{"new", "delete", "show", "update"}, p.Arg) {
			return invalid("unknown operation %q: must be new, delete, show or update", p.Arg)
		}
		v[p.Long] = p.Arg
	}
	if file, ok := v["import"]; ok {
		_, pretend := v["pretend"]
		return s.importIET(file, pretend)
	}
	r, err := ietRequest(v)
	if err != nil {
		return err
	}
	_, user := v["user"]
	if _, err := s.status(); err != nil {
		return err
	}
	var kv [][2]string
	if text, ok := v["params"]; ok {
		if kv, err = params(text); err != nil {
			return err
		}
	}
	get := func(k string) string {
		for _, p := range kv {
			if strings.EqualFold(p[0], k) {
				return p[1]
			}
		}
		return ""
	}
	set := func(letter byte, val string) {
		if val != "" {
			r.given[letter], r.val[letter] = true, val
		}
	}
	switch {
	case r.op == "":
		return invalid("--op is missing")
	case user:
		return s.ietUser(r, get, set)
	case r.op == "show" && r.sid >= 0:
		return s.connShow(r)
	case r.op == "show" && r.tid < 0:
		return s.targetShow(r)
	case r.tid < 0:
		return invalid("--tid is missing; this command cannot stop the daemon: use systemctl stop clusterd")
	case r.op == "show":
		return s.targetShow(r)
	case r.op == "new" && r.lun < 0:
		if get("Name") == "" {
			return invalid("--params Name=IQN is missing")
		}
		set('T', get("Name"))
		s.alias = get("Alias")
		return s.targetNew(r) // as in ietadm, tid 0 means the next free tid
	case r.op == "new":
		return s.ietLUNNew(r, kv, set)
	case r.op == "delete" && r.sid >= 0:
		return s.connDelete(r)
	case r.op == "delete" && r.lun >= 0:
		return s.lunDelete(r)
	case r.op == "delete":
		return s.targetDelete(r)
	}
	if len(kv) == 0 {
		return invalid("--params is missing")
	}
	return s.ietUpdate(r, kv, set)
}

func (s *session) ietUpdate(r *request, kv [][2]string, set func(byte, string)) error {
	t, err := s.target(r.tid)
	if err != nil {
		return err
	}
	x := &ietParams{interval: t.Params["nop_interval"]}
	for _, p := range kv {
		if known, err := x.add(p[0], p[1]); err != nil || !known {
			return invalid("%w", cmp.Or(err, fmt.Errorf("unknown parameter %q", p[0])))
		}
	}
	for _, p := range x.list() {
		set('n', p[0])
		set('v', p[1])
		if err := s.targetUpdate(r); err != nil {
			return err
		}
	}
	return nil
}

// ietRequest builds a request from the operation and the numeric options.
func ietRequest(v map[string]string) (*request, error) {
	r := &request{op: v["op"], given: map[byte]bool{}, val: map[byte]string{}, tid: -1, lun: -1, sid: -1, cid: -1, lld: "iscsi"}
	for _, n := range []string{"tid", "lun", "sid", "cid"} {
		text, ok := v[n]
		if !ok {
			continue
		}
		i := slices.IndexFunc(ietOptions, func(o getopt.Option) bool { return o.Long == n })
		x, err := number(ietOptions[i], text, 1<<40)
		if err != nil {
			return nil, err
		}
		switch n {
		case "tid":
			r.tid = int(x)
		case "lun":
			r.lun = int(x)
		case "sid":
			r.sid = x
		case "cid":
			r.cid = x
		}
	}
	return r, nil
}

func (s *session) ietLUNNew(r *request, kv [][2]string, set func(byte, string)) error {
	l, notes, err := ietLUN(kv)
	if err != nil {
		return invalid("%w", err)
	}
	for _, n := range notes {
		s.warn("%s", n)
	}
	set('b', l.path)
	set('y', l.block)
	if l.block != "" {
		if r.block, err = strconv.Atoi(l.block); err != nil {
			return invalid("BlockSize=%s: must be 512 or 4096", l.block)
		}
	}
	if err := s.mapLUN(r); err != nil {
		return err
	}
	if l.cache != nil {
		l.params = append(l.params, [2]string{"mode_page", strings.TrimPrefix(cacheOff, "mode_page=")})
	}
	for _, kv := range l.params {
		s.st = nil
		set('P', kv[0]+"="+kv[1])
		if err := s.lunUpdate(r); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) ietUser(r *request, get func(string) string, set func(byte, string)) error {
	name := get("IncomingUser")
	if out := get("OutgoingUser"); out != "" {
		if name != "" {
			return invalid("IncomingUser and OutgoingUser cannot be combined in one command")
		}
		name = out
		set('O', "1")
	}
	set('u', name)
	set('p', get("Password"))
	if r.op == "show" {
		if r.tid < 0 {
			return s.accountShow(r)
		}
		t, err := s.target(r.tid)
		if err != nil {
			return err
		}
		for _, n := range t.Incoming {
			s.printf("IncomingUser %s\n", n)
		}
		if t.Outgoing != "" {
			s.printf("OutgoingUser %s\n", t.Outgoing)
		}
		return nil
	}
	if name == "" {
		return invalid("--params IncomingUser=NAME or OutgoingUser=NAME is missing")
	}
	as, err := s.accounts()
	if err != nil {
		return err
	}
	exists, used := false, 0
	for _, a := range as {
		if a.Name == name {
			exists, used = true, len(a.Bindings)
		}
	}
	switch r.op {
	case "new":
		if !exists {
			if get("Password") == "" {
				return invalid("Password is missing: account %q does not exist yet", name)
			}
			if err := s.accountNew(r); err != nil {
				return err
			}
		}
		r.op = "bind"
		return s.accountBind(r)
	case "delete":
		r.op = "unbind"
		if err := s.accountBind(r); err != nil {
			return err
		}
		if used > 1 {
			return nil
		}
		return s.accountDelete(r) // the account was not bound anywhere else
	}
	return invalid("operation %s is not supported with --user", r.op)
}

func (s *session) importIET(file string, pretend bool) error {
	abs, err := filepath.Abs(file)
	if err != nil {
		return invalid("%w", err)
	}
	c, err := readIET(disk, abs)
	if err == nil {
		err = c.importAccessRules(disk, filepath.Dir(abs))
	}
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return invalid("file %s not found", file)
		}
		return invalid("%w", err)
	}
	a := &admin{session: s, confFile: abs, pretend: pretend, verbose: true, reapply: true}
	a.printNotes(c.notes)
	p := &plan{}
	if err := a.begin(p, c); err != nil {
		return err
	}
	if err := a.discovery(p, c); err != nil {
		return err
	}
	if err := a.planTargets(p, c, ""); err != nil {
		return err
	}
	return a.execute(p, c)
}
