package tgt

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestAgainstTgtAdmin generates random targets.conf files in all syntax variants and compares our
// commands with those that the original tgt-admin prints. sameCommands handles the intended
// differences.
func TestAgainstTgtAdmin(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "tgt-admin", "perl")
	testproc.NeedRoot(t, "because tgt-admin refuses other users")
	tool, err := testproc.Find("tgt-admin")
	if err != nil {
		t.Fatal(err)
	}
	socket := fake(t, map[string]any{
		api.PathStatus:   api.Status{APIVersion: api.Version, Health: api.HealthOK, Node: "n1"},
		api.PathAccounts: api.List[api.Account]{},
	})

	// Stub out the commands that tgt-admin runs, so that it needs no daemon and finds no disk in
	// use.
	bin := t.TempDir()
	for name, code := range map[string]string{"tgtadm": "0", "lsof": "1", "sg_inq": "0", "sg_readcap": "0"} {
		if err := os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\nexit "+code+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	first := testproc.Seed(t, 0)
	for i := range testproc.Count(t, 20) {
		seed := uint64(first + i)
		g := &confWriter{r: rand.New(rand.NewPCG(seed, 7)), dir: t.TempDir(), files: map[string]string{}}
		g.write(t)
		conf := filepath.Join(g.dir, "targets.conf")

		real := exec.CommandContext(t.Context(), tool, "-e", "-p", "-c", conf)
		real.Dir = bin
		real.Env = []string{"PATH=" + bin + ":/usr/bin:/bin", "PERL_HASH_SEED=0"}
		var errs bytes.Buffer
		real.Stderr = &errs
		out, err := real.Output()
		if err != nil {
			t.Fatalf("seed %d: %v: %s%s\n%s", seed, err, out, &errs, g)
		}

		var ours, said bytes.Buffer
		if code := Admin(t.Context(), []string{"-e", "-p", "-c", conf}, IO{Out: &ours, Err: &said, Socket: socket}); code != 0 {
			t.Fatalf("seed %d: exit %d: %s\n%s", seed, code, &said, g)
		}
		want, got := sameCommands(string(out), true), sameCommands(ours.String(), false)
		if !slices.Equal(want, got) {
			t.Errorf("seed %d (- real, + ours):\n%s\nnotes: %s\n%s", seed, cmp.Diff(want, got), &said, g)
		}
		g.checkSecrets(t, seed, conf, string(out))
	}
}

var (
	passwordRE = regexp.MustCompile(`--user=(\S+) --password=(\S+)`)
	paramRE    = regexp.MustCompile(`--params "?([a-z_]+)=`)
	lunRE      = regexp.MustCompile(`--op update --mode logicalunit --tid (\d+) --lun=(\d+)`)
)

// sameCommands returns the commands in an output, with the intended differences removed. We hide
// secrets, take a LUN's identity from its volume, and do not add ALL next to name rules. Perl emits
// the parameters of a LUN in random order.
func sameCommands(out string, real bool) []string {
	var l []string
	named := map[string]bool{} // targets with name rules but no address rule
	for line := range strings.Lines(out) {
		line = strings.Join(strings.Fields(line), " ")
		if !strings.HasPrefix(line, "tgtadm ") {
			continue
		}
		if m := paramRE.FindStringSubmatch(line); real && m != nil && lunNotes[m[1]] != "" {
			continue
		}
		line = passwordRE.ReplaceAllString(line, "--user=$1 --password=(hidden)")
		if tid, _, ok := strings.Cut(line, " -Q "); ok {
			named[tid] = true
		}
		if tid, ok := strings.CutSuffix(line, " -I ALL"); ok && real && named[tid] {
			continue
		}
		l = append(l, line)
	}
	for i := range l {
		for j := i; j > 0 && lunRE.FindString(l[j]) != "" && lunRE.FindString(l[j]) == lunRE.FindString(l[j-1]) &&
			l[j] < l[j-1]; j-- {
			l[j], l[j-1] = l[j-1], l[j]
		}
	}
	return l
}

// confWriter writes configurations.
type confWriter struct {
	r     *rand.Rand
	dir   string
	files map[string]string
	users int
}

func (g *confWriter) String() string {
	var out strings.Builder
	for _, f := range keysOf(g.files, nil) {
		fmt.Fprintf(&out, "--- %s\n%s", f, g.files[f])
	}
	return out.String()
}

func (g *confWriter) one(of ...string) string { return of[g.r.IntN(len(of))] }

func (g *confWriter) some(n int) bool { return g.r.IntN(n) == 0 }

// store creates a disk and returns its path, which may contain a space.
func (g *confWriter) store(t *testing.T, n int) string {
	path := filepath.Join(g.dir, fmt.Sprintf("%s%d", g.one("disk", "a disk-", "Z"), n))
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// line formats a directive in a random one of its valid forms.
func (g *confWriter) line(key, value string) string {
	between := g.one(" ", " ", "\t", "  \t ", " = ", "=")
	if g.some(6) {
		value = `"` + value + `"`
	}
	s := g.one("", "\t", "    ") + key + between + value +
		g.one("", "", " ", "\t# "+g.one("LUN 1", `the "big" one`, "Büro 3", "C:\\"), " /* as before */")
	if strings.Contains(value, " ") && !strings.ContainsAny(s, "#*\"") && g.some(3) {
		s = strings.Replace(s, " ", " \\\n", 1)
	}
	return s + "\n" + g.one("", "", "", "\n", "# "+key+" "+value+"\n", "/* "+key+"\n   bogus 1\n*/\n")
}

func (g *confWriter) user() string {
	g.users++
	return fmt.Sprintf("user%d %s%d", g.users, g.one("secret-of-12-", `a\#b\\c-`, "s3cr%t:", "x=y/z+"), g.users)
}

const cachePageBytes = ":0:0xff:0xff:0:0:0xff:0xff:0xff:0xff:0x80:0x14:0:0:0:0:0:0"

// lunDirectives returns a random selection of LUN directives.
func (g *confWriter) lunDirectives(number int) string {
	out := ""
	add := func(key, value string) {
		if g.some(5) {
			out += g.line(key, value)
		}
	}
	if number > 0 {
		out += g.line("lun", fmt.Sprint(number))
	}
	add("write-cache", g.one("on", "off"))
	add("readonly", g.one("0", "1"))
	add("removable", g.one("0", "1"))
	add("online", "1")
	add("block-size", g.one("512", "4096"))
	add("bs-type", g.one("rdwr", "aio"))
	add("bsoflags", "direct")
	add("device-type", "disk")
	add("mode_page", "8:0:18:0x1"+g.one("0", "4")+cachePageBytes)
	add("params", g.one("removable=1", "readonly=1,removable=0"))
	add("vendor_id", g.one("MyCompany Inc.", "VENDOR1"))
	add("product_id", "target4")
	add("product_rev", "0002")
	add("scsi_id", "multipath-10")
	add("scsi_sn", "SERIAL")
	add("sense_format", "0")
	add("lbppbe", "3")
	add("la_lba", "0")
	add("optimal_xfer_gran", "8")
	add("optimal_xfer_len", "64")
	return out
}

// target returns the text of a target, in one or several blocks.
func (g *confWriter) target(t *testing.T, n int, tid bool) string {
	var parts []string
	disks := g.r.IntN(4)
	blocks := g.some(2)
	for i := range disks {
		key := "backing-store"
		if g.some(4) {
			key = "direct-store"
		}
		path := g.store(t, n*10+i)
		if !blocks {
			parts = append(parts, g.line(key, path))
			continue
		}
		number := 0
		if g.some(3) {
			number = 5 + i*7
		}
		if strings.Contains(path, " ") && g.some(2) {
			path = `"` + path + `"`
		}
		body := g.lunDirectives(number)
		if body == "" && g.some(2) {
			parts = append(parts, "<"+key+" "+path+"/>\n")
			continue
		}
		parts = append(parts, "<"+key+" "+path+">\n"+body+"</"+g.one(key, key, strings.ToUpper(key), "store")+">\n")
	}
	if disks > 0 {
		parts = append(parts, g.lunDirectives(0))
	}
	if disks == 1 && !blocks && g.some(2) {
		parts = append(parts, g.line("lun", "10"))
	}
	for range g.r.IntN(3) {
		parts = append(parts, g.line("incominguser", g.user()))
	}
	if g.some(3) {
		parts = append(parts, g.line("outgoinguser", g.user()))
	}
	addresses := []string{"ALL", "192.0.2.1", "10.0.0.0/8", "2001:db8::1"}
	g.r.Shuffle(len(addresses), func(i, j int) { addresses[i], addresses[j] = addresses[j], addresses[i] })
	for _, a := range addresses[:g.r.IntN(3)] {
		parts = append(parts, g.line("initiator-address", a))
	}
	if g.some(4) {
		parts = append(parts, g.line("initiator-name", "iqn.1993-08.org.debian:01:"+fmt.Sprint(n)))
	}
	for _, kv := range [][2]string{{"MaxBurstLength", "262144"}, {"HeaderDigest", "CRC32C"}, {"InitialR2T", "Yes"},
		{"MaxConnections", "1"},
		{"state", g.one("ready", "offline")}, {"driver", "iscsi"}, {"allow-in-use", "yes"}} {
		if g.some(5) {
			parts = append(parts, g.line(kv[0], kv[1]))
		}
	}
	if tid {
		parts = append(parts, g.line("controller_tid", fmt.Sprint(n*3+2)))
	}
	// Keep the order of addresses and users, because it determines the order of the commands.
	if g.some(2) {
		slices.Reverse(parts[:disks])
	}

	name := fmt.Sprintf("iqn.2008-09.com.example:%s.target%d", g.one("server", "a", "z"), n)
	open, end := "<target "+g.one(name, name, `"`+name+`"`)+">\n", "</"+g.one("target", "target", "Target")+">\n"
	cut := len(parts)
	if len(parts) > 1 && g.some(3) {
		cut = 1 + g.r.IntN(len(parts)-1) // the same target twice
	}
	out := open + strings.Join(parts[:cut], "") + end
	if cut < len(parts) {
		out += open + strings.Join(parts[cut:], "") + end
	}
	return out
}

// write creates the files. The targets are in the main file, in an included directory, or in files
// that a pattern matches.
func (g *confWriter) write(t *testing.T) {
	main := g.one("", "\ufeff", "# disks of the backup host\n")
	if g.some(2) {
		main += g.line("default-driver", "iscsi")
	}
	if g.some(3) {
		main += g.line("incomingdiscoveryuser", g.user())
	}
	if g.some(4) {
		main += g.line("outgoingdiscoveryuser", g.user())
	}
	if g.some(4) {
		main += g.line("ignore-errors", g.one("yes", "no"))
	}
	tids := g.some(3)
	for n := range 1 + g.r.IntN(4) {
		text := g.target(t, n, tids)
		if g.some(2) {
			main += text
			continue
		}
		name := fmt.Sprintf("conf.d/%c%d.conf", 'a'+g.r.IntN(3), n)
		g.files[name] = text
	}
	// Some of these includes name files that have already been included.
	switch g.r.IntN(5) {
	case 0:
		main += "include " + g.dir + "/conf.d/*.conf\n"
	case 1:
		main += "Include conf.d\n"
	case 2:
		main += "include \"conf.d/[!x]*.conf\"\nincludeoptional none.conf\ninclude " + g.dir + "/none/*.conf\n"
	case 3:
		main = "include conf.d/{c,b,a}*.conf\n" + strings.TrimPrefix(main, "\ufeff")
	default:
		for _, f := range keysOf(g.files, nil) {
			main += "\tINCLUDE  " + f + "  \n"
		}
	}
	g.files["targets.conf"] = main
	g.files["conf.d/.hidden"] = "# nothing\n"
	for f, text := range g.files {
		path := filepath.Join(g.dir, f)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// checkSecrets compares the secrets, which our output never shows.
func (g *confWriter) checkSecrets(t *testing.T, seed uint64, conf, real string) {
	es, _, err := readConf(disk, conf)
	if err != nil {
		t.Fatal(err)
	}
	c, err := interpretConf(es)
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, m := range passwordRE.FindAllStringSubmatch(real, -1) {
		n++
		if c.known[m[1]] != m[2] {
			t.Errorf("seed %d: the secret of %s is %q, and for the real tool %q\n%s", seed, m[1], c.known[m[1]], m[2], g)
		}
	}
	if n != len(c.known) {
		t.Errorf("seed %d: %d accounts, and for the real tool %d\n%s", seed, len(c.known), n, g)
	}
}
