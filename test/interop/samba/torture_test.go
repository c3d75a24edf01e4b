package samba

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// suites lists what runs of smbtorture: the operations on files that the settings of a share can affect.
var suites = []string{
	"smb2.acls", "smb2.charset", "smb2.compound", "smb2.connect", "smb2.create", "smb2.delete-on-close-perms",
	"smb2.dir.find", "smb2.dir.one", "smb2.dosmode", "smb2.durable-open.file-position", "smb2.durable-open.open-lease",
	"smb2.durable-open.open-oplock", "smb2.durable-open.reopen2", "smb2.fileid.fileid", "smb2.fileid.fileid-dir",
	"smb2.getinfo", "smb2.ioctl-on-stream", "smb2.lease.request", "smb2.lease.upgrade", "smb2.lock",
	"smb2.maximum_allowed", "smb2.mkdir", "smb2.openattr", "smb2.read", "smb2.rename", "smb2.rw", "smb2.sdread",
	"smb2.setinfo", "smb2.sharemode", "smb2.streams", "smb2.tcon", "smb2.timestamps", "smb2.winattr", "vfs.fruit",
}

// exception is a set of tests that a reference server passes, and that our share may fail.
type exception struct {
	tests string // a regular expression for whole names
	// withNFS limits the exception to a share that has both protocols.
	withNFS bool
	reason  string
}

var exceptions = []exception{
	{`smb2\.lease\..*|smb2\.durable-open\.(re)?open.*|smb2\.lock\.replay_smb3_specification_durable`, true,
		"the test needs an oplock or a lease, and nfsd cannot recall those"},
	{`smb2\.durable-open\.file-position`, false,
		"the test expects that an empty file has no blocks, and XFS needs one for the stored ACL"},
	{`smb2\.lock\.replay_smb3_specification_multi`, false, "the test needs multichannel, and a service has one address"},
}

// TestTorture runs smbtorture against our shares and against plain Samba servers. Our shares must pass
// every test that one of those servers passes.
func TestTorture(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "smbtorture")
	smbOnly := nasconf.Share{Name: "office", SMB: true, Allow: staffWrite}
	both := nasconf.Share{Name: "office", SMB: true, NFS: overNFS}
	references := []*run{
		{name: "a plain Samba", server: startPlainSamba(t, "")},
		{name: "a Samba with modules", server: startPlainSamba(t, "vfs objects = catia fruit streams_xattr acl_xattr\nfruit:encoding = native\n")},
	}
	ours := []*run{
		{name: "our SMB share", server: startFileServer(t, "", smbOnly)},
		{name: "our share with NFS", server: startFileServer(t, "", both), withNFS: true},
	}
	tests := listTests(t, ours[0].server)
	var wg sync.WaitGroup
	for _, r := range slices.Concat(references, ours) {
		wg.Go(func() { r.torture(tests) })
	}
	wg.Wait()
	used := map[string]bool{}
	for _, r := range ours {
		for _, test := range tests {
			better := slices.IndexFunc(references, func(other *run) bool { return other.failures[test] == "" })
			if r.failures[test] == "" || better < 0 {
				continue
			}
			if e, ok := exceptionFor(test, r.withNFS); ok {
				used[e.tests] = true
				t.Logf("%s fails %s: %s", r.name, test, e.reason)
			} else {
				t.Errorf("%s fails %s, which %s passes:\n%s", r.name, test, references[better].name, r.failures[test])
			}
		}
	}
	for _, e := range exceptions {
		if !used[e.tests] {
			t.Errorf("no test needs the exception %s", e.tests)
		}
	}
	// A reference server that does not work would make the comparison pass.
	if plain, modules := len(references[0].failures), len(references[1].failures); plain > len(tests)/2 || modules >= plain {
		t.Errorf("of %d tests, a plain Samba fails %d, and a Samba with modules fails %d", len(tests), plain, modules)
	}
}

func exceptionFor(test string, withNFS bool) (exception, bool) {
	for _, e := range exceptions {
		if (withNFS || !e.withNFS) && regexp.MustCompile("^("+e.tests+")$").MatchString(test) {
			return e, true
		}
	}
	return exception{}, false
}

// listTests returns the names of the tests in the suites, without the benchmarks.
func listTests(t *testing.T, s *server) (tests []string) {
	listed := strings.Split(s.client("alice", "smbtorture", "--list"), "\n")
	for _, suite := range suites {
		before := len(tests)
		for _, line := range listed {
			if strings.HasPrefix(line, suite+".") && !strings.Contains(line, "bench") {
				tests = append(tests, line[:strings.LastIndexByte(line, '.')]) // the list repeats the last part
			}
		}
		if len(tests) == before {
			t.Fatalf("smbtorture has no suite %s", suite)
		}
	}
	return tests
}

// run has the results of one server.
type run struct {
	name    string
	server  *server
	withNFS bool
	// failures has the end of the output of each test that has failed or was skipped.
	failures map[string]string
}

// torture runs the tests, and records the failures.
func (r *run) torture(tests []string) {
	s := r.server
	r.failures = map[string]string{}
	for _, test := range tests {
		failure, err := s.tortureOnce(test)
		// If the creation of a file spans two seconds, Samba 4.17 can report a creation time with the first
		// second and the fraction of the next. The tests of timestamps compare that time with the write time.
		for retries := 2; retries > 0 && err == nil && strings.Contains(failure, "Writetime != create_time"); retries-- {
			failure, err = s.tortureOnce(test)
		}
		if err != nil {
			s.t.Errorf("empty the share of %s after %s: %v", r.name, test, err)
			return
		}
		if failure != "" {
			r.failures[test] = failure
		}
	}
	s.t.Logf("%s passes %d of %d tests", r.name, len(tests)-len(r.failures), len(tests))
}

// tortureOnce runs a test in its own process and then empties the share, so that no failure causes another.
// It returns the end of the output unless the test has passed.
func (s *server) tortureOnce(test string) (failure string, err error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	out, err := s.command(ctx, "alice", "smbtorture", unc("office"), "--seed=1",
		"--option=torture:localdir="+s.path("office"), test).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "\nsuccess: ") {
		failure = "…" + string(out[max(0, len(out)-600):])
	}
	left, err := os.ReadDir(s.path("office"))
	for i := 0; err == nil && i < len(left); i++ {
		err = os.RemoveAll(s.path("office", left[i].Name()))
	}
	return failure, err
}
