package lab

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testwait"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
	"github.com/blockhouse-san/blockhouse/test/rows"
)

// where matches the comment that names the machines on which a command of a page runs, such as "#
// on each" or "# on n2 and n3, which …". Without such a comment, the command runs on the machine
// that runs the service, or on the first machine if there is no service yet.
var where = regexp.MustCompile(`\s*# on (.*)$`)

// bare is a set of machines with Debian but without Blockhouse.
type bare struct {
	all  []*Guest
	runs *Guest // the machine that runs the service; nil if there is none yet
}

// newBare boots n1 to n3. Each has its own disk and runs the daemons that systemd would start.
func newBare(t *testing.T, l *Lab) *bare {
	t.Helper()
	br := l.Bridge("192.0.2.254/24")
	var cfgs []Config
	for i := 1; i <= 3; i++ {
		name := fmt.Sprintf("n%d", i)
		cfgs = append(cfgs, Config{Name: name, MemMB: 768, Links: []Link{{br, fmt.Sprintf("192.0.2.%d/24", i)}},
			Disks: []string{l.ext4Disk(t, name)}, Modules: multipathModules, Timeout: 20 * time.Minute, Lifetime: time.Hour})
	}
	b := &bare{all: l.Boot(cfgs...)}
	for _, g := range b.all {
		g.MustRun(`mkdir -p /var/lib/blockhouse
mount /dev/ubda /var/lib/blockhouse
for i in 1 2 3; do echo "192.0.2.$i n$i" >>/etc/hosts; done
` + smallMariaDB)
		g.StartInitiator("iqn.1993-08.org.debian:01:" + g.Name())
		g.StartMultipath()
	}
	return b
}

// on returns the machines on which a command line runs.
func (b *bare) on(line string) (out []*Guest) {
	m := where.FindStringSubmatch(line)
	if m == nil {
		if b.runs != nil {
			return []*Guest{b.runs}
		}
		return b.all[:1]
	}
	for _, g := range b.all {
		if m[1] == "each" || strings.Contains(m[1], g.Name()) {
			out = append(out, g)
		}
	}
	return out
}

// types runs a command line of a page. It substitutes the steps that would need an operator, a
// terminal or systemd.
func (b *bare) types(g *Guest, line docrun.Command) error {
	text := where.ReplaceAllString(line.Text, "")
	typed := strings.NewReplacer("apt-get install", "apt-get install -y", "join n1", "join n1 --token-file /lab/token",
		"disable --now", "disable", "--size 20G", "--size 512M", "service add", "service add --timeout 15m").Replace(text)
	out, err := g.Run("cd /lab; " + typed)
	code := 0
	var exit *ExitError
	switch {
	case errors.As(err, &exit):
		code = exit.Code
	case err != nil:
		return fmt.Errorf("%s# %s\n%s%w", g.Name(), text, out, err)
	}
	if code != 0 || len(line.Want) > 0 { // otherwise the page does not specify the output
		if err := line.Check(out, code); err != nil {
			return fmt.Errorf("on %s: %w", g.Name(), err)
		}
	}

	next := ""
	switch {
	case strings.HasPrefix(text, "apt-get install"):
		// The leases are long, because a guest gets little CPU time.
		g.Start(`printf 'profile = "wan"\n[lease]\nttl = "10s"\n' >>/etc/blockhouse/clusterd.toml
mkdir -p /run/blockhouse; umask 077; exec clusterd --config /etc/blockhouse/clusterd.toml`)
		next = "for i in {1..600}; do test -S /run/blockhouse/clusterd.sock && exit; sleep 0.1; done; exit 1"
	case strings.HasPrefix(text, "clusteradm token create"):
		next = "umask 077; " + text + " -q >/lab/token"
	case strings.HasPrefix(text, "clusteradm service add"):
		return b.find(g)
	}
	if next != "" {
		if out, err := g.Run(next); err != nil {
			return fmt.Errorf("%s# %s\n%s%w", g.Name(), next, out, err)
		}
	}
	return nil
}

// find queries g for the machine that runs the service, and stores it in b.runs.
func (b *bare) find(g *Guest) error {
	s, err := query[api.Service](g, "service show db")
	if err != nil {
		return err
	}
	for _, x := range b.all {
		if x.Name() == s.Node {
			b.runs = x
			return nil
		}
	}
	return fmt.Errorf("no machine runs it: %+v", s)
}

// TestMariaDBPage runs docs/manual/mariadb.md as written, on three machines with their own kernels.
// It then cuts the power of the machine that runs the database, and checks that an application can
// continue.
func TestMariaDBPage(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid",
		"mariadbd", "mariadb", "make")
	blocks, err := docrun.Read("../../docs/manual/mariadb.md")
	if err != nil {
		t.Fatal(err)
	}
	begin := time.Now()
	step := func(format string, a ...any) {
		t.Helper()
		t.Logf("%6.1f s  %s", time.Since(begin).Seconds(), fmt.Sprintf(format, a...))
	}
	l := New(t)
	l.buildPackage(t)
	step("the package is made")
	b := newBare(t, l)
	step("three machines")
	ran := 0
	for _, block := range blocks {
		for _, line := range block.Commands {
			var wg errgroup.Group
			for _, g := range b.on(line.Text) {
				wg.Go(func() error { return b.types(g, line) })
			}
			if err := wg.Wait(); err != nil {
				t.Fatal(err)
			}
			ran++
			step("%s", line.Text)
		}
	}
	if ran < 8 || ran > 15 {
		t.Errorf("the page has %d commands", ran)
	}

	r := rows.New(t, 2, l.Net.Hub().Command("mariadb", "--no-defaults", "-h", "192.0.2.50", "-u", "app", "-psecret")...)
	r.Load(20 * time.Millisecond)
	defer r.Halt()
	testwait.Until(t, "rows are written", time.Minute, func() bool { n, _, _ := r.Since(); return n > 20 })
	r.Mark()
	lost := b.runs
	if err := lost.Kill(); err != nil {
		t.Fatal(err)
	}
	before, _, _ := r.Since()
	step("%s has lost its power", lost.Name())
	testwait.Until(t, "rows are written again", 10*time.Minute, func() bool {
		n, _, _ := r.Since()
		return n > before+20
	})
	_, gap, _ := r.Since()
	r.Halt()
	count, _, _ := r.Since()
	gone, ghosts := r.Verify(t)
	if len(gone) > 0 || len(ghosts) > 0 {
		t.Errorf("of %d acknowledged rows %d are lost: %v; no client sent %v",
			count, len(gone), gone[:min(5, len(gone))], ghosts)
	}
	if !t.Failed() {
		t.Logf("PROOF %d commands from three bare machines to MariaDB; without %s it paused for %.0f s, and has all of "+
			"%d acknowledged rows", ran, lost.Name(), gap.Seconds(), count)
	}
}
