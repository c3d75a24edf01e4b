package initiator

import (
	"bytes"
	"crypto/sha1" //nolint:gosec // what others mean by algorithm 7
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// other simulates the login of a target that Debian does not package, with the keys and the order
// found in that target's source code. Its account is joe with the secret in-secret-12.
type other struct {
	takes   string // supported algorithms; the first one offered is chosen
	sha1    string // its number for SHA-1
	free    bool   // it has no account
	eager   bool   // it selects CHAP even without an account, as LIO does
	silent  bool   // it disconnects if CHAP is required but not offered
	answers string // its response in the operational stage
}

var (
	scstAnswers = "HeaderDigest=None DataDigest=None MaxConnections=1 InitialR2T=No ImmediateData=Yes " +
		"MaxBurstLength=1048576 FirstBurstLength=65536 " +
		"MaxOutstandingR2T=8 DataPDUInOrder=Yes DataSequenceInOrder=Yes DefaultTime2Wait=0 DefaultTime2Retain=0 " +
		"ErrorRecoveryLevel=0 MaxRecvDataSegmentLength=1048576"
	ietAnswers = "HeaderDigest=None DataDigest=None MaxConnections=1 InitialR2T=Yes ImmediateData=Yes " +
		"MaxBurstLength=262144 FirstBurstLength=65536 " +
		"MaxOutstandingR2T=1 DataPDUInOrder=Yes DataSequenceInOrder=Yes DefaultTime2Wait=2 DefaultTime2Retain=20 ErrorRecoveryLevel=0"
)

// TestOthersLogins logs in to simulations of SCST, IET and LIO, with and without an account.
func TestOthersLogins(t *testing.T) {
	t.Parallel()
	right := &iscsi.CHAPCredentials{User: "joe", Secret: []byte("in-secret-12")}
	wrong := &iscsi.CHAPCredentials{User: "joe", Secret: []byte("wrong-secret")}
	for _, c := range []struct {
		name string
		o    other
		chap *iscsi.CHAPCredentials
		want string // expected in the error
	}{
		{"SCST", other{takes: "5678", sha1: "6", answers: scstAnswers}, right, ""},
		{"SCST, open", other{free: true, answers: scstAnswers}, nil, ""},
		{"SCST, open, with an account", other{free: true, answers: scstAnswers}, right, ""},
		{"SCST, wrong secret", other{takes: "5678", sha1: "6", answers: scstAnswers}, wrong, "authentication failure"},
		{"older SCST", other{takes: "57", sha1: "7", answers: scstAnswers}, right, ""},
		{"IET", other{takes: "57", sha1: "7", answers: ietAnswers}, right, ""},
		{"IET, wrong secret", other{takes: "57", sha1: "7", answers: ietAnswers}, wrong, "authentication failure"},
		{"IET, no account", other{takes: "57", sha1: "7", answers: ietAnswers}, nil, "authentication failure"},
		{"LIO, open, with an account", other{free: true, eager: true, answers: ietAnswers}, right, ""},
		{"LIO, no account", other{silent: true, answers: ietAnswers}, nil, "requires CHAP"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cfg := testConfig()
			cfg.CHAP, cfg.LogoutTimeout = c.chap, time.Millisecond
			s, err := Login(t.Context(), c.o.listen(t), peerIQN, cfg)
			if err == nil {
				s.Cut()
			}
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("%v, want %q", err, c.want)
			}
		})
	}
}

func (o other) listen(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_ = c.SetDeadline(time.Now().Add(30 * time.Second))
			if err := o.serve(c); err != nil {
				t.Error(err)
			}
			_ = c.Close()
		}
	}()
	t.Cleanup(func() { _ = l.Close(); <-done })
	return l.Addr().String()
}

// serve responds to login requests until the initiator disconnects.
func (o other) serve(c net.Conn) error {
	r, w := iscsi.NewReader(iscsi.NewBuffer(c), iscsi.DefaultMaxRecv), iscsi.NewWriter(c, iscsi.DefaultMaxRecv)
	challenge := []byte("0123456789") // SCST's challenge can be this short
	var alg string
	for stat := iscsi.Serial(0); ; stat++ {
		h, err := r.Next()
		if err != nil {
			return nil //nolint:nilerr // the end
		}
		var q iscsi.LoginRequest
		if err := q.Decode(h); err != nil {
			return nil //nolint:nilerr // a ping or a logout: this peer has no full feature phase
		}
		data, err := r.AppendData(nil)
		if err != nil {
			return err
		}
		pairs, err := iscsi.ParseText(data)
		if err != nil {
			return err
		}
		in := map[string]string{}
		for _, p := range pairs {
			in[p.Key] = p.Value
		}
		a := iscsi.LoginResponse{Transit: q.Transit, CSG: q.CSG, NSG: q.NSG, ISID: q.ISID, ITT: q.ITT, StatSN: stat,
			ExpCmdSN: q.CmdSN, MaxCmdSN: q.CmdSN + 1}
		var out string
		methods := strings.Split(in["AuthMethod"], ",")
		switch {
		case q.CSG == iscsi.StageOperational:
			out, a.TSIH = o.answers, 1
		case in["AuthMethod"] != "" && slices.Contains(methods, "CHAP") && (!o.free || o.eager):
			out = "TargetPortalGroupTag=1 AuthMethod=CHAP"
		case in["AuthMethod"] != "" && slices.Contains(methods, "None") && o.free:
			out = "TargetPortalGroupTag=1 AuthMethod=None"
		case in["CHAP_A"] != "" && !o.free:
			for _, alg = range strings.Split(in["CHAP_A"], ",") {
				if strings.Contains(o.takes, alg) {
					break
				}
			}
			out = "CHAP_A=" + alg + " CHAP_I=7 CHAP_C=" + iscsi.FormatBinary(challenge)
		case in["CHAP_R"] != "":
			a.Status = o.judge(alg, in["CHAP_R"], challenge)
		case o.silent:
			return nil
		case len(in) > 0:
			a.Status = iscsi.StatusAuthFailure
		}
		var text []byte
		for _, f := range strings.Fields(out) {
			k, v, _ := strings.Cut(f, "=")
			text = iscsi.AppendPair(text, k, v)
		}
		if err := errors.Join(w.Append(&a, text), w.Flush()); err != nil {
			return err
		}
	}
}

// judge verifies the CHAP response with the hash that the target associates with the algorithm
// number.
func (o other) judge(alg, answer string, challenge []byte) iscsi.LoginStatus {
	got, err := iscsi.ParseBinary(answer)
	if err != nil {
		return iscsi.StatusInitiatorError
	}
	want := iscsi.CHAPResponse(iscsi.CHAPAlgorithm(alg[0]-'0'), 7, []byte("in-secret-12"), challenge)
	if alg == o.sha1 {
		sum := sha1.Sum(append([]byte("\x07in-secret-12"), challenge...)) //nolint:gosec // see above
		want = sum[:]
	}
	switch {
	case len(got) > len(want):
		return iscsi.StatusInitiatorError
	case !bytes.Equal(got, want):
		return iscsi.StatusAuthFailure
	}
	return iscsi.StatusSuccess
}
