package iscsiadm

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/target"
)

const (
	setAuth   = "-m node -o update -n node.session.auth."
	oneWay    = " -n node.session.auth.username -v u -n node.session.auth.password -v secretsecret12"
	setMutual = " -o update -n node.session.auth.username_in -v t -n node.session.auth.password_in -v targetsecret12"
)

var accounts = []target.Account{{Name: "u", Secret: target.Secret("secretsecret12")}}

// discovered returns a host that has records for the target "a" at n portals of an array.
func discovered(t *testing.T, n int, auth target.Auth) (*array, *host) {
	a, h := newArray(t), newHost(t)
	h.write("iscsid.conf", patientConfig)
	a.serve(n, 1, auth, "a")
	h.expect("-m discovery -t st -p "+a.portals[0], 0)
	return a, h
}

// A record with a setting for mutual CHAP never logs in to a target that does not authenticate
// itself.
func TestMutualCHAPIsNeverSkipped(t *testing.T) {
	t.Parallel()
	_, h := discovered(t, 1, target.Auth{})
	h.expect(setAuth+"username_in -v t", 0)
	h.expect("-m node -l", errInvalid, "node.session.auth.username is empty")
	h.expect("-m node -o update"+oneWay, 0)
	h.expect("-m node -l", errInvalid, "node.session.auth.password_in is empty")
	h.expect("-m node"+setMutual, 0) // authmethod is still None.
	h.expect("-m node -l", errAuth)
}

func TestCHAPAlgorithmsApply(t *testing.T) {
	t.Parallel()
	_, h := discovered(t, 1, target.Auth{Accounts: accounts, Algorithms: []iscsi.CHAPAlgorithm{iscsi.CHAPMD5}})
	h.expect(setAuth+"chap_algs -v SHA256"+oneWay, 0)
	h.expect("-m node -l", errAuth)
	h.expect(setAuth+"chap_algs -v SHA256,MD5", 0)
	h.expect("-m node -l", 0)
	h.expect("-m session -P 2 -S", 0, "password: secretsecret12\n")
}

// All portals of a target share the first login's settings, so a stricter record must not be among
// them.
func TestStricterPortalIsNotUsed(t *testing.T) {
	t.Parallel()
	a, h := discovered(t, 2,
		target.Auth{Accounts: accounts, Out: target.Account{Name: "t", Secret: target.Secret("targetsecret12")}})
	h.expect("-m node -o update"+oneWay, 0)
	h.expect("-m node -l -p "+a.portals[0], 0)
	portals := func() []string {
		records := &tool{IO: IO{Dir: h.dir}}
		sessions, err := records.sessions()
		must(t, err)
		return (&holderProcess{tool: records, s: *sessions[0]}).portals()
	}
	if got := portals(); !slices.Equal(got, a.portals) {
		t.Errorf("the disks use the portals %v, want %v", got, a.portals)
	}
	h.expect("-m node -p "+a.portals[1]+setMutual, 0)
	if got := portals(); !slices.Equal(got, a.portals[:1]) {
		t.Errorf("the disks use the portals %v, want %v", got, a.portals[:1])
	}
	h.expect("-m node -l -p "+a.portals[1], errInvalid, "password_in differs")
}

func TestSettingsReachTheSession(t *testing.T) {
	t.Parallel()
	portal, _ := serveDisk(t, "")
	h := newHost(t)
	h.write("iscsid.conf",
		patientConfig+"node.conn[0].iscsi.HeaderDigest = CRC32C\nnode.conn[0].iscsi.MaxRecvDataSegmentLength = 4096\n"+
			"node.session.iscsi.ImmediateData = No\nnode.session.iscsi.MaxBurstLength = "+
			"8192\nnode.conn[0].timeo.noop_out_interval = 0\nnode.session.scan = manual\n")
	h.expect("-m discovery -t st -o nonpersistent -l -p "+portal, 0, "successful")
	out := h.expect("-m session -P 3", 0, "HeaderDigest: CRC32C\n", "DataDigest: None\n",
		"MaxRecvDataSegmentLength: 4096\n", "ImmediateData: No\n", "FirstBurstLength: 8192\n")
	if strings.Contains(out, "Attached scsi disk") {
		t.Errorf("a disk is attached before a manual scan:\n%s", out)
	}
	h.expect("-m session -R", 0)
	testwait.Until(t, "the disk is attached", time.Minute, func() (bool, string) {
		out := h.run("-m session -P 3")
		return strings.Contains(out, "Attached scsi disk"), out
	})
}

func TestMandatoryDigest(t *testing.T) {
	t.Parallel()
	s := &session{Options: &sessionOptions{Want: iscsi.DefaultWant()}}
	must(t, s.checkDigests(iscsi.Params{}))
	s.Options.Want.DataDigests = []string{"CRC32C"}
	must(t, s.checkDigests(iscsi.Params{DataDigest: true}))
	if err := s.checkDigests(iscsi.Params{HeaderDigest: true}); err == nil || !strings.Contains(err.Error(), "DataDigest") {
		t.Errorf("a login without the data digest gives %v", err)
	}
}

func TestStartupModes(t *testing.T) {
	t.Parallel()
	_, h := discovered(t, 2, target.Auth{})
	h.expect("-m node -L automatic", errNone)
	h.expect("-m node -o update -n node.conn[0].startup -v automatic -n node.leading_login -v Yes", 0)
	if out := h.expect("-m node -L automatic", 0); strings.Count(out, "successful") != 1 {
		t.Errorf("a leading login must start one session:\n%s", out)
	}
	h.expect("-m node -U manual", errNone)
	h.expect("-m session -r 1 -o update -n node.startup -v onboot", 0)
	h.expect("-m node -U all", errNone)
	h.expect("-m node -u", 0, "successful")
}

func TestLogoutAllSkipsSessionWithoutRecord(t *testing.T) {
	t.Parallel()
	a, h := newArray(t), newHost(t)
	h.write("iscsid.conf", patientConfig)
	a.serve(1, 1, target.Auth{}, "a")
	h.expect("-m discovery -t st -o nonpersistent -l -p "+a.portals[0], 0, "successful")
	h.expect("-m node -U all", errNone)
	h.expect("-m session -u", 0, "successful")
}
