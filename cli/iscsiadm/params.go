package iscsiadm

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// sessionOptions are the settings of a node record that a session applies, apart from CHAP.
type sessionOptions struct {
	Alias         string        `json:"alias,omitempty"`
	Want          iscsi.Want    `json:"want"`
	QueueDepth    int           `json:"queue_depth"`
	LoginTimeout  time.Duration `json:"login_timeout"`
	LogoutTimeout time.Duration `json:"logout_timeout"`
	AbortTimeout  time.Duration `json:"abort_timeout"`
	NopInterval   time.Duration `json:"nop_interval"`
	NopTimeout    time.Duration `json:"nop_timeout"`
	ManualScan    bool          `json:"manual_scan,omitempty"`
}

const (
	maxQueueDepth = 4096 // This is the limit of package initiator.
	// pathCheckTimeout replaces the NOP-Out timeout if pings are off, because multipath also uses
	// that timeout for its path checks. The value is Linux's timeout for SCSI commands.
	pathCheckTimeout = 30 * time.Second
)

// sessionFor returns the session that a login to the node would start.
func (t *tool) sessionFor(n *node) (*session, error) {
	s, err := t.sessionSettings(n)
	if err == nil {
		s.Initiator, s.Options.Alias, err = t.initiatorName()
	}
	return s, err
}

// sessionSettings returns a session with the settings of the node's record.
func (t *tool) sessionSettings(n *node) (*session, error) {
	r, err := t.usable(n.record)
	if err != nil {
		return nil, err
	}
	chap, err := t.chap(r, sessionAuth)
	if err != nil {
		return nil, err
	}
	w := iscsi.DefaultWant()
	w.HeaderDigests = strings.Split(r.values["node.conn[0].iscsi.HeaderDigest"], ",")
	w.DataDigests = strings.Split(r.values["node.conn[0].iscsi.DataDigest"], ",")
	w.MaxRecv = r.number("node.conn[0].iscsi.MaxRecvDataSegmentLength") &^ 3
	w.InitialR2T = r.values["node.session.iscsi.InitialR2T"] == "Yes"
	w.ImmediateData = r.values["node.session.iscsi.ImmediateData"] == "Yes"
	w.MaxBurstLength = r.number("node.session.iscsi.MaxBurstLength") &^ 3
	w.FirstBurstLength = min(r.number("node.session.iscsi.FirstBurstLength")&^3, w.MaxBurstLength)
	w.DefaultTime2Retain = r.number("node.session.iscsi.DefaultTime2Retain")
	w.DefaultTime2Wait = r.number("node.session.iscsi.DefaultTime2Wait")
	w.MaxOutstandingR2T = r.number("node.session.iscsi.MaxOutstandingR2T")
	w.ErrorRecoveryLevel = r.number("node.session.iscsi.ERL")
	o := &sessionOptions{Want: w,
		QueueDepth:    min(r.number("node.session.queue_depth"), r.number("node.session.cmds_max"), maxQueueDepth),
		LoginTimeout:  r.seconds("node.conn[0].timeo.login_timeout"),
		LogoutTimeout: r.seconds("node.conn[0].timeo.logout_timeout"),
		AbortTimeout:  r.seconds("node.session.err_timeo.abort_timeout"),
		NopInterval:   time.Duration(r.number("node.conn[0].timeo.noop_out_interval")) * time.Second,
		NopTimeout:    time.Duration(r.number("node.conn[0].timeo.noop_out_timeout")) * time.Second,
		ManualScan:    r.values["node.session.scan"] == "manual",
	}
	if o.NopInterval == 0 || o.NopTimeout == 0 {
		o.NopInterval, o.NopTimeout = -1, pathCheckTimeout
	}
	return &session{Target: n.target, Host: n.host, Port: n.port, Tag: n.tag, CHAP: chap, Options: o,
		Recovery: r.values["node.session.timeo.replacement_timeout"]}, nil
}

// chap returns the credentials of a usable record, or nil if it has none. As in open-iscsi, they
// apply whatever authmethod is. Incomplete settings for mutual CHAP are an error, because the
// target would not be authenticated.
func (t *tool) chap(r *record, prefix string) (*iscsi.CHAPCredentials, error) {
	c := &iscsi.CHAPCredentials{User: r.values[prefix+"username"], Secret: []byte(r.values[prefix+"password"]),
		PeerUser: r.values[prefix+"username_in"], PeerSecret: []byte(r.values[prefix+"password_in"])}
	mutual := c.PeerUser != "" || c.Mutual()
	for _, field := range []string{"username", "password", "password_in"} {
		name := prefix + field
		switch {
		case r.values[name] != "":
		case mutual:
			return nil, refuse(errInvalid, "set it with -o update -n "+name+" -v VALUE",
				"%s is empty, but mutual CHAP needs it", name)
		case field != "password_in":
			if r.values[prefix+"authmethod"] == "CHAP" {
				t.warn("%s is empty, so CHAP is not offered", name)
			}
			return nil, nil
		}
	}
	for name := range strings.SplitSeq(r.values[keyAlgorithms], ",") {
		c.Algorithms = append(c.Algorithms, chapAlgorithms[name])
	}
	return c, nil
}

// config returns the initiator's configuration for the session.
func (s *session) config() initiator.Config {
	c := initiator.Config{InitiatorName: s.Initiator, CHAP: s.CHAP}
	if o := s.Options; o != nil {
		c.InitiatorAlias, c.Want, c.QueueDepth = o.Alias, &o.Want, o.QueueDepth
		c.LogoutTimeout, c.AbortTimeout, c.NopInterval, c.NopTimeout = o.LogoutTimeout, o.AbortTimeout, o.NopInterval,
			o.NopTimeout
	}
	return c
}

// weakerSetting returns the name of a setting in which other requires more protection than s has,
// or "" if there is none.
func (s *session) weakerSetting(other *session) string {
	have, want := iscsi.DefaultWant(), other.Options.Want
	if s.Options != nil {
		have = s.Options.Want
	}
	switch c := other.CHAP; {
	case c != nil && c.Mutual() && (s.CHAP == nil || !bytes.Equal(s.CHAP.PeerSecret, c.PeerSecret)):
		return sessionAuth + "password_in"
	case c != nil && s.CHAP != nil && slices.ContainsFunc(iscsi.CHAPAlgorithms, func(a iscsi.CHAPAlgorithm) bool {
		return (s.CHAP.Algorithms == nil || slices.Contains(s.CHAP.Algorithms, a)) && !slices.Contains(c.Algorithms, a)
	}):
		return keyAlgorithms
	case mandatory(want.HeaderDigests) && !mandatory(have.HeaderDigests):
		return "node.conn[0].iscsi.HeaderDigest"
	case mandatory(want.DataDigests) && !mandatory(have.DataDigests):
		return "node.conn[0].iscsi.DataDigest"
	}
	return ""
}

// mandatory reports whether a list of digests excludes a connection without a digest.
func mandatory(digests []string) bool { return !slices.Contains(digests, "None") }

// checkDigests fails if the target did not agree to a digest that the record demands.
func (s *session) checkDigests(p iscsi.Params) error {
	var name string
	switch w := s.Options.Want; {
	case mandatory(w.HeaderDigests) && !p.HeaderDigest:
		name = "node.conn[0].iscsi.HeaderDigest"
	case mandatory(w.DataDigests) && !p.DataDigest:
		name = "node.conn[0].iscsi.DataDigest"
	default:
		return nil
	}
	return refuse(errFatal, "enable the digest on the target, or set the value CRC32C,None",
		"%s is CRC32C, but the target refused the digest", name)
}
