package supervisor

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// A daemon that keeps the output of its init script uses no space in run_dir, and is never blocked.
func TestOutputOfADaemonGoesToTheJournal(t *testing.T) {
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "journal"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	s := begin(t, func(c *exec.Cmd) { c.Stderr = log })
	r := s.sh(patience, `echo started; (until [ -e $DIR/go ]; do sleep 0.05; done
		echo "ready for clients"; head -c 3000000 /dev/zero; echo $$ >$DIR/written; exec sleep 600) & echo $! >$DIR/daemon`)
	if r.Output != "started\n" {
		t.Errorf("the output of the action is %q", r.Output)
	}
	if err := os.WriteFile(filepath.Join(s.Dir, "go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s.pid("written")
	if st, err := os.Stat("/proc/" + strings.TrimSpace(s.sh(patience, "cat $DIR/daemon").Output) +
		"/fd/1"); err != nil || st.Mode().Type() != os.ModeNamedPipe {
		t.Errorf("the daemon's output is not a pipe: %v, %v", st, err)
	}
	testwait.Until(t, "the output is in the journal", patience, func() (bool, string) {
		b, _ := os.ReadFile(log.Name())
		return strings.HasPrefix(string(b), "service db: output: \"ready for clients\"\n") &&
			strings.Contains(string(b), "were dropped"), fmt.Sprintf("%.200q", b)
	})
}

// A stopped supervisor simulates an action that waits in the kernel and ignores SIGKILL.
func TestAnActionCannotOutliveItsTimeout(t *testing.T) {
	s := begin(t)
	defer func(d time.Duration) { replyTime = d }(replyTime)
	replyTime = 10 * time.Millisecond
	if err := s.cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.cmd.Process.Signal(syscall.SIGCONT) }()
	if r := s.sh(10*time.Millisecond, "sleep 600"); !r.TimedOut {
		t.Errorf("got %+v", r)
	}
}
