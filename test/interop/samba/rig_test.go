package samba

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/node/worker/nas"
)

const (
	network       = "10.99.0.0/24"
	clientAddress = "10.99.0.1"
	serverAddress = "10.99.0.60"
	password      = "password-1"
	// patience limits each wait. It only detects hangs.
	patience = 2 * time.Minute
	// instanceEnv makes the test binary the file server of the instance that the variable names.
	instanceEnv = "BLOCKHOUSE_TEST_NAS"
)

func TestMain(m *testing.M) {
	dir := os.Getenv(instanceEnv)
	if dir == "" {
		m.Run()
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := nas.Run(ctx, nashost.Instance(dir)); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}

// server is an SMB server at serverAddress in a network of its own. It knows alice (1001) and bob
// (1002), who are in the group staff, and carol (1003).
type server struct {
	t      *testing.T
	net    *testnet.Net
	node   *testnet.Node
	dir    nashost.Instance
	config nasconf.Config
	proc   *testproc.Proc
}

func newServer(t *testing.T) *server {
	t.Helper()
	testproc.Need(t, "smbd", "smbclient", "mkfs.xfs", "xfs_io", "setfacl")
	testproc.NeedRoot(t, "to mount XFS")
	s := &server{t: t, net: testnet.New(t), dir: nashost.Instance(t.TempDir())}
	s.node = s.net.Node("nas")
	port := s.net.Bridge(clientAddress+"/24").Attach(s.node, serverAddress+"/24")
	_, err := s.node.Run("sh", "-ec", "ip addr flush $0; ip link set $0 down; ip link set $0 name "+nashost.LinkName, port.If)
	s.must(err)
	s.must(os.Chmod(string(s.dir), 0o755))
	s.must(os.WriteFile(s.dir.Path("text"), []byte("contents\n"), 0o644))
	s.config.Groups = map[string]nasconf.Group{"staff": {Name: "staff", GID: 3000}}
	s.config.Users = map[string]nasconf.User{"alice": {Name: "alice", UID: 1001, Groups: []string{"staff"}},
		"bob": {Name: "bob", UID: 1002, Groups: []string{"staff"}}, "carol": {Name: "carol", UID: 1003}}
	s.config.Shares, s.config.Hashes = map[string]nasconf.Share{}, map[string]string{}
	s.config.WholeTree = true
	for name := range s.config.Users {
		s.config.Hashes[name] = nasconf.NTHash(password)
	}
	return s
}

func (s *server) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// launch runs a script in the server's namespaces. Its directory is the instance, in which an empty
// XFS is mounted on "xfs".
func (s *server) launch(script string) {
	s.t.Helper()
	s.proc = s.node.Start(testproc.Spec{Name: "server", Dir: string(s.dir), Args: []string{"unshare", "--uts", "--mount", "bash", "-ec",
		`mkdir image xfs; mount -t tmpfs none image; truncate -s 4G image/xfs; mkfs.xfs -q image/xfs
		mount -o loop,nosuid,nodev,wsync image/xfs xfs; mkdir xfs/shares
		` + script}})
}

// startFileServer starts the product's file server, after the script prepare has run in the directory
// of the shares.
//
// The machine's kernel may lack XFS quotas, so the volume gets its projects and its record of owners
// here. It may also lack nfsd, so a share gets its NFS networks only when smbd is running. The server
// then reports that it cannot serve NFS, and serves SMB as it does next to NFS.
func startFileServer(t *testing.T, prepare string, shares ...nasconf.Share) *server {
	t.Helper()
	s := newServer(t)
	self, err := os.Executable()
	s.must(err)
	s.must(s.dir.Write(nashost.SettingsFile, nashost.Settings{Directory: s.dir.Path("xfs"),
		Address: netip.MustParsePrefix(serverAddress + "/24")}))
	script := "mkdir xfs/state; echo {} >xfs/state/owners.json; cd xfs/shares\n"
	for i, share := range shares {
		script += fmt.Sprintf("mkdir -m 700 %s; xfs_io -c 'chproj %d' -c 'chattr +P' %[1]s\n", share.Name, i+1)
		share.NFS = nil
		s.config.Shares[share.Name] = share
	}
	s.must(s.dir.Write(nashost.ConfigFile, s.config))
	s.launch(fmt.Sprintf("%s%s\ncd /; %s=%s exec %s >>%s 2>&1", script, prepare, instanceEnv, s.dir, self, s.dir.Path(nashost.LogFile)))
	t.Cleanup(func() {
		log, _ := os.ReadFile(s.dir.Path(nashost.LogFile))
		if _, crash, found := strings.Cut(string(log), "PANIC"); found {
			t.Errorf("a program of Samba has crashed%.2000s", crash)
		} else if t.Failed() {
			t.Logf("the file server's log ends with:\n%s", log[max(0, len(log)-2000):])
		}
	})
	s.awaitConfig()
	s.change(func(c *nasconf.Config) {
		for _, share := range shares {
			c.Shares[share.Name] = share
		}
	})
	return s
}

// change edits the configuration, and waits until the file server has applied it.
func (s *server) change(edit func(*nasconf.Config)) {
	s.t.Helper()
	edit(&s.config)
	s.config.Version++
	s.must(s.dir.Write(nashost.ConfigFile, s.config))
	s.awaitConfig()
}

func (s *server) awaitConfig() {
	s.t.Helper()
	s.await("the file server applies its configuration", func() bool {
		var status nashost.Status
		return s.dir.Read(nashost.StatusFile, &status) == nil && status.Version == s.config.Version
	})
}

func (s *server) await(what string, holds func() bool) {
	s.t.Helper()
	testwait.Until(s.t, what, patience, func() bool {
		if holds() {
			return true
		}
		select {
		case <-s.proc.Done():
			s.t.Fatalf("wait until %s: the server has exited", what)
		default:
		}
		return false
	})
}

// startPlainSamba starts an smbd with the share "office", which has Samba's defaults and the given
// lines of smb.conf.
func startPlainSamba(t *testing.T, settings string) *server {
	t.Helper()
	s := newServer(t)
	conf := "[global]\npassdb backend = smbpasswd:/run/smbpasswd\n"
	for _, setting := range []string{"private dir", "state directory", "cache directory", "lock directory"} {
		conf += setting + " = /run/samba\n"
	}
	conf += "log file = /run/samba/log\n[office]\npath = " + nasconf.SharesDir + "/office\nread only = no\n" + settings
	for name, text := range map[string]string{"smb.conf": conf, "smbpasswd": s.config.SambaPasswd(),
		"passwd": s.config.Passwd(), "group": s.config.GroupFile()} {
		s.must(os.WriteFile(s.dir.Path(name), []byte(text), 0o644))
	}
	s.launch(`mkdir -m 777 xfs/shares/office; mkdir volume samba; mount --bind xfs volume; mount --rbind . /run; cd /run
		mount --bind passwd /etc/passwd; mount --bind group /etc/group
		ip addr add ` + serverAddress + `/24 dev ` + nashost.LinkName + `; ip link set ` + nashost.LinkName + ` up
		exec unshare --pid --fork --kill-child smbd --foreground --no-process-group --debug-stdout -s /run/smb.conf`)
	s.await("smbd serves the share", func() bool { return !strings.Contains(s.smb("alice", "office", "ls"), "NT_STATUS") })
	return s
}

// path returns the path with which the test reaches a file of a share.
func (s *server) path(names ...string) string {
	return filepath.Join(fmt.Sprintf("/proc/%d/root", s.proc.PID()), nasconf.SharesDir, filepath.Join(names...))
}

// command returns a client program of Samba that logs in as a user. The user "" is anonymous.
func (s *server) command(ctx context.Context, user, program string, args ...string) *exec.Cmd {
	login := "%"
	if user != "" {
		login = user + "%" + password
	}
	args = s.net.Hub().Command(append([]string{program, "--configfile=/dev/null", "--user=" + login}, args...)...)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Env = string(s.dir), append(os.Environ(), "LC_ALL=C.UTF-8")
	return cmd
}

// client runs a client program, and returns its output. Its exit status does not show all failures.
func (s *server) client(user, program string, args ...string) string {
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	out, err := s.command(ctx, user, program, args...).CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%s\n%s has failed: %v", out, program, err)
	}
	return string(out)
}

func unc(share string) string { return "//" + serverAddress + "/" + share }

// smb runs commands of smbclient, which has the local file "text".
func (s *server) smb(user, share, commands string) string {
	return s.client(user, "smbclient", unc(share), fmt.Sprint("--timeout=", patience.Seconds()), "-c", commands)
}
