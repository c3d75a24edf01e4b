package resource

import (
	"context"
	"errors"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	client "github.com/go-sql-driver/mysql"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// fake installs a fake server that runs script, and returns a service that uses it.
func fake(t *testing.T, r *rig, script string) *service.Spec {
	t.Helper()
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	const help = `case "$*" in *--help) echo "Variables (--variable-name=value)"; exit ;; esac; `
	r.Path = filepath.Join(r.dir, "bin") + ":" + path
	data := filepath.Join(r.dir, "data")
	for _, dir := range []string{r.dir + "/bin", data} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.WriteFile(data+"/ibdata1", nil, 0o600),
		writeScript(r.dir+"/bin/mariadbd", []byte("#!/bin/sh\nD="+r.dir+"\n"+help+script))); err != nil {
		t.Fatal(err)
	}
	s := spec(service.Resource{Type: "mariadb", Name: "sql", Params: map[string]string{"datadir": data, "user": me.Username,
		"socket": filepath.Join(r.dir, "s.sock"), "max_connections": "7"}})
	s.Name = filepath.Base(r.dir)
	// Only root can create the log, and a test may install several servers.
	if log := mariadb.log(job{service: s.Name}); os.Geteuid() == 0 && !exists(log) {
		claim(t, log)
	}
	return s
}

// A start fails immediately if the server exits, and the failure quotes the server's own error.
func TestAServerThatDoesNotStart(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "because the server's log is in /var/log")
	r := newRig(t)
	s := fake(t, r,
		`echo "$@" >$D/args; echo "1 [ERROR] Bind on TCP/IP port: Address already in use"; echo "1 [ERROR] Aborting"; exit 1`)
	f := r.Start(t.Context(), r, s)
	if f == nil || f.Why != "the server exited with status 1: Bind on TCP/IP port: Address already in use" {
		t.Errorf("%+v", f)
	}
	if b, err := os.ReadFile(r.dir + "/args"); err != nil ||
		!strings.Contains(string(b), "--sync-binlog=1 --skip-name-resolve --max_connections=7 ") {
		t.Errorf("its options: %s %v", b, err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	s = fake(t, r, `touch $D/waits; exec sleep 1000`)
	ended := make(chan *service.Failure, 1)
	go func() { ended <- r.Start(ctx, r, s) }()
	testwait.Until(t, "the server waits", time.Minute, func() bool { return exists(r.dir + "/waits") })
	cancel()
	if f := <-ended; f == nil {
		t.Error("a server that waits for ever has started")
	}
}

// Only notifications from the server's user or root are accepted.
func TestServerNotifications(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		uid   uint32
		heard bool
	}{{uint32(os.Getuid()), true}, {4242, os.Getuid() == 0}} {
		l, err := listen(c.uid)
		if err != nil {
			t.Fatal(err)
		}
		_, name, _ := strings.Cut(l.env(), "=")
		to, err := net.Dial("unixgram", name)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := to.Write([]byte("STATUS=To recover: 1568 pages\nEXTEND_TIMEOUT_USEC=30000000\n")); err != nil {
			t.Fatal(err)
		}
		patience := time.Second
		if c.heard {
			patience = time.Minute
		}
		if err := l.c.SetReadDeadline(time.Now().Add(patience)); err != nil {
			t.Fatal(err)
		}
		if w, err := l.next(); (err == nil) != c.heard ||
			c.heard && w != (notification{extend: 30 * time.Second, status: "To recover: 1568 pages"}) {
			t.Errorf("heard by %d: %+v %v", c.uid, w, err)
		}
		_, _ = to.Close(), l.c.Close()
	}
	if w := parseNotification("READY=1\n"); !w.ready {
		t.Error("it is not ready")
	}
}

// MariaDB's server is also installed as mysqld, and must not be mistaken for MySQL's.
func TestServerBinaryMatchesTheType(t *testing.T) {
	t.Parallel()
	for have, want := range map[string][2]string{
		"touch mariadbd; ln -s mariadbd mysqld": {"mariadbd", ""},
		"touch mysqld; ln -s mysqld mariadbd":   {"mariadbd", ""},
		"touch mysqld":                          {"", "mysqld"},
		"touch mysqld mariadbd":                 {"mariadbd", "mysqld"},
		":":                                     {"", ""},
	} {
		dir := t.TempDir()
		if out, err := shell(t, dir, have); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		m := &Machine{Path: dir}
		for i, x := range []database{mariadb, mysql} {
			got, err := x.program(m)
			if (err != nil) != (want[i] == "") || got != "" && got != filepath.Join(dir, want[i]) {
				t.Errorf("%s: %s is %q %v", have, x.name, got, err)
			}
			if lacks := x.lacks(m, placed{}); (len(lacks) == 0) != (want[i] != "") {
				t.Errorf("%s: %s lacks %v", have, x.name, lacks)
			}
		}
	}
}

func TestExitReasonFromTheLog(t *testing.T) {
	t.Parallel()
	log := filepath.Join(t.TempDir(), "log")
	for text, want := range map[string]string{
		"[ERROR] no room\n[ERROR] no engine\n[ERROR] Aborting\n[ERROR] no plugins\n":                       "no room",
		"starting as process 7\nready for connections\n[ERROR] slow\n[ERROR] signal 11\n":                  "signal 11",
		"[ERROR] old\n[ERROR] Aborting\nstarting as process 7 ...\n[ERROR] [MY-1] new\n[ERROR] Aborting\n": "[MY-1] new",
		"[ERROR] old\nstarting as process 7 ...\nbye\n":                                                    "",
	} {
		if err := os.WriteFile(log, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := exitReason(log, 0); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}

// A server that responds to neither a check nor SIGTERM does not get the full shutdown timeout.
func TestShutdownOfAHungServer(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	r := newRig(t)
	socket := filepath.Join(r.dir, "s.sock")
	silent, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	j := job{placed: placed{Resource: &service.Resource{Name: "sql", Params: map[string]string{"socket": socket}}},
		supervisor: stubborn{}}
	if err := mariadb.quit(t.Context(), r.Machine, j, 50*time.Millisecond, quitTime, hungQuitTime); err == nil ||
		!strings.Contains(err.Error(), "within 1m0s") {
		t.Errorf("hung server: %v", err)
	}
	_ = silent.Close() // A server in crash recovery has no socket yet.
	if err := mariadb.stop(t.Context(), r.Machine, j); err == nil || !strings.Contains(err.Error(), "within 15m0s") {
		t.Errorf("busy server: %v", err)
	}
}

// A server without a free connection is alive, and gets only a shutdown timeout that an operator has set.
func TestServerWithoutAFreeConnection(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	socket := filepath.Join(r.dir, "s.sock")
	full, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	go func() {
		for {
			c, err := full.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write([]byte("\x17\x00\x00\x00\xff\x10\x04Too many connections")) // This is the packet of error 1040.
			_ = c.Close()
		}
	}()
	j := job{placed: placed{Resource: &service.Resource{Name: "sql", Params: map[string]string{"socket": socket}}},
		supervisor: stubborn{}}
	if err := mariadb.commit(t.Context(), r.Machine, j, commitTime); fatal(err) || !mariadb.answers(t.Context(), j) {
		t.Errorf("the server counts as failed: %v", err)
	}
	if err := mariadb.stop(t.Context(), r.Machine, j); err == nil || !strings.Contains(err.Error(), "within 1m0s") {
		t.Errorf("stop: %v", err)
	}
	j.Timeouts.Stop = time.Hour
	if err := mariadb.stop(t.Context(), r.Machine, j); err == nil || !strings.Contains(err.Error(), "within 1h0m0s") {
		t.Errorf("stop with a timeout: %v", err)
	}
}

func TestOnlyAFailedDiskIsFatal(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		number uint16
		text   string
		want   bool
	}{
		{1021, "Disk full", false},
		{1064, "You have an error in your SQL syntax near 'error 5'", false},
		{9999, "An error of a future release", false},
		{1030, "Got error 28 from storage engine", false},
		{1030, "Got error 50 from storage engine", false},
		{1030, "Got error 5 from storage engine", true},
		{1005, "Can't create table 'health' (errno: 30)", true},
	} {
		if got := fatal(&client.MySQLError{Number: c.number, Message: c.text}); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

// stubborn is a Holder whose server never exits.
type stubborn struct{ Holder }

func (stubborn) Quit(context.Context, string, time.Duration) (supervisor.Result, error) {
	return supervisor.Result{TimedOut: true}, nil
}

// Run waits like the supervisor of a process that is blocked in the kernel.
func (stubborn) Run(ctx context.Context, _ time.Duration, _ []string, _ ...string) (supervisor.Result, error) {
	<-ctx.Done()
	return supervisor.Result{}, ctx.Err()
}

func TestStepThatCannotBeKilled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := &launch{job: job{supervisor: stubborn{}}}
		if _, err := l.locate(t.Context(), "/srv/db", ""); err == nil || !strings.Contains(err.Error(), "cannot be killed") {
			t.Error(err)
		}
	})
}
