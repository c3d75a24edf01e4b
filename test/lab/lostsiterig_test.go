package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
)

// drillSite is three blank machines. PREFIX1 and PREFIX2 are storage nodes, which need no kernel of their
// own. PREFIX3 is a guest that mounts the filesystem and runs the services.
type drillSite struct {
	*nasLab
	guest *host
	token string // the last join token
}

// newDrillSite starts clusterd on three machines whose addresses follow 10.99.0.base.
func newDrillSite(n nasLab, br *testnet.Bridge, prefix string, base int) *drillSite {
	t := n.t
	t.Helper()
	address := func(i int) string { return fmt.Sprint("10.99.0.", base+i) }
	ports := []*testnet.Port{br.Attach(n.l.Net.Node(prefix+"1"), address(1)+"/24"), br.Attach(n.l.Net.Node(prefix+"2"), address(2)+"/24")}
	n.c = cluster.New(t, 0, cluster.Apart(ports...), slow("30s"))
	n.c.Add(prefix + "1")
	n.c.Add(prefix + "2")
	n.c.Start()

	name := prefix + "3"
	h := &host{t: t, ip: address(3), Guest: n.l.Boot(Config{Name: name, MemMB: 1280, Nice: -5, Timeout: 2 * nasWait, Lifetime: time.Hour,
		Modules: append([]string{"gfs2"}, nasServerModules...), Links: []Link{{br, address(3) + "/24"}}})[0]}
	conf := fmt.Sprintf(`name = %q
data_dir = "/var/lib/blockhouse"
run_dir = "/run/blockhouse"
profile = %q
[listen]
api = "%[3]s:7420"
raft = "%[3]s:7421"
gossip = "%[3]s:7422"
[roles]
storage = false
voter = false
host = true
[iscsi]
initiator_name = %q
%s`, name, n.c.Profile, h.ip, initiatorOf(name), n.c.Extra)
	if err := os.WriteFile(filepath.Join(n.l.Share, name+".toml"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	h.MustRun("rm -rf /var/lib/blockhouse; mkdir -m 700 /var/lib/blockhouse\n" + smallMariaDB)
	prepareNASServer(h)
	h.start()
	h.MustRun("until test -S /run/blockhouse/clusterd.sock; do sleep 0.2; done")
	n.servers = []*host{h}
	s := &drillSite{nasLab: &n, guest: h}
	t.Cleanup(s.logServers)
	return s
}

// destroy kills all machines and deletes their data. The guest has its data in memory.
func (s *drillSite) destroy() {
	s.t.Helper()
	s.kill(s.guest)
	s.servers = nil
	for _, n := range s.c.Nodes {
		n.Kill()
		if err := os.RemoveAll(filepath.Join(n.Dir, "data")); err != nil {
			s.t.Fatal(err)
		}
	}
}

// on runs a shell command on a machine, and returns its output and its exit status.
func (s *drillSite) on(machine, command string) (string, int) {
	s.t.Helper()
	if machine == s.guest.Name() {
		out, err := s.guest.Run(command)
		if exit := (*ExitError)(nil); errors.As(err, &exit) {
			return out, exit.Code
		} else if err != nil {
			s.t.Fatalf("%s# %s\n%s%v", machine, command, out, err)
		}
		return out, 0
	}
	node := s.c.Node(machine)
	if node == nil {
		s.t.Fatalf("the site has no machine %q for %s", machine, command)
	}
	cmd := exec.CommandContext(s.t.Context(), "bash", "-ec", command)
	cmd.Dir = s.l.Share
	cmd.Env = append(os.Environ(), "PATH="+cluster.Bin(s.t)+":"+os.Getenv("PATH"),
		"BLOCKHOUSE_SOCKET="+filepath.Join(node.Run, "clusterd.sock"))
	out, _ := cmd.CombinedOutput() // the exit status reports the failure
	return string(out), cmd.ProcessState.ExitCode()
}

// mustRun runs commands of clusteradm on the first machine, in the directory that guests see as /lab.
func (s *drillSite) mustRun(commands ...string) (out string) {
	s.t.Helper()
	for _, command := range commands {
		var code int
		if out, code = s.on(s.c.Nodes[0].Name, "clusteradm --timeout 5m "+command); code != 0 {
			s.t.Fatalf("clusteradm %s: exit status %d\n%s", command, code, out)
		}
	}
	return out
}

var (
	machineName = regexp.MustCompile(`\b(n|new)[1-3]\b`)
	joinAddress = regexp.MustCompile(`^clusteradm join \S+`)
	asksFirst   = regexp.MustCompile(`^clusteradm site (recover|confirm)`)
)

// types runs a command of the page on the machines that its comment names. It replaces only the paths,
// the address of a name and the answers to prompts, and extends the timeout.
func (s *drillSite) types(c docrun.Command) {
	s.t.Helper()
	text := strings.NewReplacer("/mnt/backup", s.l.Share+"/repository", "/root/passphrase", s.l.Share+"/passphrase").
		Replace(where.ReplaceAllString(c.Text, ""))
	switch {
	case strings.HasPrefix(text, "clusteradm token create"):
		text += " -q"
	case joinAddress.MatchString(text):
		text = "clusteradm join " + s.token + "@" + s.c.Node(strings.Fields(text)[2]).IP + ":7420"
	case asksFirst.MatchString(text):
		text += " --yes"
	}
	if len(c.Want) == 0 { // the page does not specify the output
		c.Want = []string{"…"}
	}
	machines := machineName.FindAllString(where.FindString(c.Text), -1)
	if len(machines) == 0 {
		s.t.Fatalf("line %d names no machine", c.Line)
	}
	for _, machine := range machines {
		out, code := s.on(machine, text+" --timeout 8m")
		if err := c.Check(out, code); err != nil {
			s.t.Fatalf("on %s: %v", machine, err)
		}
		if strings.HasPrefix(text, "clusteradm token create") {
			s.token = strings.TrimSpace(out)
		} else {
			s.step("%s# %s\n%s", machine, where.ReplaceAllString(c.Text, ""), out)
		}
	}
}

// volume returns a volume of the site.
func (s *drillSite) volume(name string) api.Volume {
	s.t.Helper()
	v, err := api.Get[api.Volume](s.t.Context(), s.c.Leader().API(), api.PathVolumes+"/"+name)
	if err != nil {
		s.t.Fatal(err)
	}
	return v
}
