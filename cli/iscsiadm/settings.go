package iscsiadm

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// setting describes one of open-iscsi's settings.
type setting struct {
	name, def string
	valueType
	// identity is true for a setting that identifies the record or its origin, and cannot be set.
	identity bool
	// supported lists the values that work here. If it is nil, all valid values work.
	supported []string
}

// valueType defines the valid values of a setting.
type valueType struct {
	// parse returns the value as a record stores it.
	parse func(string) (string, error)
	// keywords are the words that values consist of, in their correct case.
	keywords []string
	// verbatim is true for free text, in which quotes and # are ordinary characters.
	verbatim bool
}

var (
	freeText = valueType{verbatim: true, parse: func(v string) (string, error) {
		if strings.ContainsFunc(v, func(c rune) bool { return c < ' ' || c == 0x7f }) || v != strings.TrimSpace(v) {
			return "", errors.New("must not contain a control character, or begin or end with a space")
		}
		if v == emptyValue {
			return "", nil
		}
		return v, nil
	}}
	yesNo       = oneOf("No", "Yes")
	startupMode = oneOf("manual", "automatic", "onboot")
	authMethod  = oneOf("None", "CHAP")
	digests     = oneOf("None", "CRC32C", "CRC32C,None", "None,CRC32C")
	anyNumber   = between(math.MinInt32, math.MaxInt32)
	nonNegative = between(0, math.MaxInt32)
	dataLength  = between(512, 1<<24-1)
	algorithms  = valueType{parse: parseAlgorithms, keywords: strings.Split(allAlgorithms, ",")}
)

func oneOf(words ...string) valueType {
	return valueType{keywords: words, parse: func(v string) (string, error) {
		if !slices.Contains(words, v) {
			return "", fmt.Errorf("must be %s", strings.Join(words, " or "))
		}
		return v, nil
	}}
}

func between(least, most int) valueType {
	return valueType{parse: func(v string) (string, error) {
		n, err := strconv.Atoi(v)
		if err != nil || n < least || n > most {
			return "", fmt.Errorf("must be a number from %d to %d", least, most)
		}
		return strconv.Itoa(n), nil
	}}
}

const allAlgorithms = "SHA3-256,SHA256,SHA1,MD5"

var chapAlgorithms = map[string]iscsi.CHAPAlgorithm{"MD5": iscsi.CHAPMD5, "SHA1": iscsi.CHAPSHA1,
	"SHA256": iscsi.CHAPSHA256, "SHA3-256": iscsi.CHAPSHA3256}

func parseAlgorithms(v string) (string, error) {
	invalid := errors.New("must be a comma-separated list of one or more of " + allAlgorithms)
	var list []string
	for _, name := range strings.FieldsFunc(v, func(c rune) bool { return c == ',' || c == ' ' }) {
		if chapAlgorithms[name] == 0 {
			return "", invalid
		}
		if !slices.Contains(list, name) {
			list = append(list, name)
		}
	}
	if len(list) == 0 {
		return "", invalid
	}
	return strings.Join(list, ","), nil
}

// errUnsupported marks a value that open-iscsi accepts and that would not work here.
var errUnsupported = errors.New("is not supported")

// check validates a value and returns it as a record stores it. The error names the setting and
// never contains a secret.
func (s *setting) check(value string) (string, error) {
	v, err := s.parse(value)
	switch {
	case err != nil && s.verbatim:
		return "", fmt.Errorf("invalid value for %s: %w", s.name, err)
	case err != nil:
		return "", fmt.Errorf("invalid value %.40q for %s: %w", value, s.name, err)
	case s.supported != nil && !slices.Contains(s.supported, v):
		return "", fmt.Errorf("%s = %.40s %w: must be %s", s.name, v, errUnsupported, display(strings.Join(s.supported, " or ")))
	}
	return v, nil
}

// tidy returns a value from a file without its comment and quotes, and with keywords in the
// correct case. It returns free text unchanged, because a secret may contain those characters.
func (s *setting) tidy(value string) string {
	if s.verbatim {
		return value
	}
	words := strings.Split(bareValue(value), ",")
	for i, w := range words {
		words[i] = strings.TrimSpace(w)
		if k := slices.IndexFunc(s.keywords, func(k string) bool { return strings.EqualFold(k, words[i]) }); k >= 0 {
			words[i] = s.keywords[k]
		}
	}
	return strings.Join(words, ",")
}

// bareValue returns a value without a trailing comment and without the quotes around it.
func bareValue(value string) string {
	value, _, _ = strings.Cut(value, "#")
	return strings.TrimFunc(value, func(c rune) bool { return unicode.IsSpace(c) || strings.ContainsRune(`"'“”‘’`, c) })
}

// isSecuritySetting reports whether a setting with this name controls authentication, digests or
// the interface. Such a setting is never skipped, even if its name is misspelled.
func isSecuritySetting(name string) bool {
	name = strings.ToLower(name)
	return !strings.HasSuffix(name, "auth_timeout") &&
		slices.ContainsFunc([]string{"auth", "chap", "passw", "username", "digest", "iface."},
			func(w string) bool { return strings.Contains(name, w) })
}

// table has the settings of one kind of record, in the order in which iscsiadm prints them.
type table []setting

// find returns the setting with exactly this name, or nil.
func (t table) find(name string) *setting {
	if i := slices.IndexFunc(t, func(s setting) bool { return s.name == name }); i >= 0 {
		return &t[i]
	}
	return nil
}

func variable(name, def string, typ valueType, supported ...string) setting {
	return setting{name: name, def: def, valueType: typ, supported: supported}
}

// constant returns a setting that supports only its default value.
func constant(name, def string, typ valueType) setting { return variable(name, def, typ, def) }

func identity(name, def string) setting {
	return setting{name: name, def: def, valueType: freeText, identity: true}
}

// authSettings returns the CHAP settings of a session or of a discovery.
func authSettings(prefix string) table {
	return table{variable(prefix+"authmethod", "None", authMethod),
		variable(prefix+"username", "", freeText), variable(prefix+"password", "", freeText),
		variable(prefix+"username_in", "", freeText), variable(prefix+"password_in", "", freeText),
		variable(keyAlgorithms, allAlgorithms, algorithms)}
}

// Prefixes and names of settings that several files use.
const (
	sessionAuth   = "node.session.auth."
	discoveryAuth = "discovery.sendtargets.auth."
	keyAlgorithms = sessionAuth + "chap_algs" // open-iscsi uses this name in discovery records too.
	keyTransport  = "iface.transport_name"
)

// ifaceTable is the record of the interface "default", which binds nothing. A name that ends in #
// is a number.
var ifaceTable = func() (t table) {
	for name := range strings.FieldsSeq(`iscsi_ifacename=default net_ifacename ipaddress prefix_len# hwaddress transport_name=tcp
		initiatorname state vlan_id# vlan_priority# vlan_state iface_num# mtu# port# bootproto subnet_mask gateway
		dhcp_alt_client_id_state dhcp_alt_client_id dhcp_dns dhcp_learn_iqn dhcp_req_vendor_id_state dhcp_vendor_id_state
		dhcp_vendor_id dhcp_slp_da fragmentation gratuitous_arp incoming_forwarding tos_state tos# ttl# delayed_ack tcp_nagle
		tcp_wsf_state tcp_wsf# tcp_timer_scale# tcp_timestamp redirect def_task_mgmt_timeout# header_digest data_digest
		immediate_data initial_r2t data_seq_inorder data_pdu_inorder erl# max_receive_data_len# first_burst_len#
		max_outstanding_r2t# max_burst_len# chap_auth bidi_chap strict_login_compliance discovery_auth discovery_logout`) {
		if name, number := strings.CutSuffix(name, "#"); number {
			t = append(t, constant("iface."+name, "0", nonNegative))
			continue
		}
		name, def, _ := strings.Cut(name, "=")
		t = append(t, constant("iface."+name, def, freeText))
	}
	return t
}()

// nodeTable is the record of a target at a portal. The defaults are those of open-iscsi, except
// that chap_algs, MaxOutstandingR2T, login_timeout, the NOP-Out times and the digests default to
// what this initiator does without configuration. params.go applies the settings to a session.
var nodeTable = slices.Concat(table{
	identity("node.name", ""),
	identity("node.tpgt", "-1"),
	variable("node.startup", "manual", startupMode),
	variable("node.leading_login", "No", yesNo),
}, ifaceTable, table{
	identity("node.discovery_address", ""),
	identity("node.discovery_port", "0"),
	identity("node.discovery_type", static),
	variable("node.session.initial_cmdsn", "0", nonNegative),
	variable("node.session.initial_login_retry_max", "4", nonNegative),
	variable("node.session.xmit_thread_priority", "-20", between(-20, 20)),
	variable("node.session.cmds_max", "128", between(1, 65535)),
	variable("node.session.queue_depth", "32", between(1, 65535)),
	constant("node.session.nr_sessions", "1", nonNegative),
}, authSettings(sessionAuth), table{
	variable("node.session.timeo.replacement_timeout", "120", anyNumber),
	variable("node.session.err_timeo.abort_timeout", "15", nonNegative),
	variable("node.session.err_timeo.lu_reset_timeout", "30", nonNegative),
	variable("node.session.err_timeo.tgt_reset_timeout", "30", nonNegative),
	variable("node.session.err_timeo.host_reset_timeout", "60", nonNegative),
	variable("node.session.iscsi.FastAbort", "Yes", yesNo),
	variable("node.session.iscsi.InitialR2T", "No", yesNo),
	variable("node.session.iscsi.ImmediateData", "Yes", yesNo),
	variable("node.session.iscsi.FirstBurstLength", "262144", dataLength),
	variable("node.session.iscsi.MaxBurstLength", "16776192", dataLength),
	variable("node.session.iscsi.DefaultTime2Retain", "0", between(0, 3600)),
	variable("node.session.iscsi.DefaultTime2Wait", "2", between(0, 3600)),
	constant("node.session.iscsi.MaxConnections", "1", between(1, 65535)),
	variable("node.session.iscsi.MaxOutstandingR2T", "8", between(1, 65535)),
	variable("node.session.iscsi.ERL", "0", between(0, 2), "0", "1"),
	variable("node.session.scan", "auto", oneOf("manual", "auto")),
	variable("node.session.reopen_max", "0", nonNegative),
	identity("node.conn[0].address", ""),
	identity("node.conn[0].port", "3260"),
	variable("node.conn[0].startup", "manual", startupMode),
	variable("node.conn[0].tcp.window_size", "524288", nonNegative),
	variable("node.conn[0].tcp.type_of_service", "0", between(0, 255)),
	variable("node.conn[0].timeo.logout_timeout", "15", nonNegative),
	variable("node.conn[0].timeo.login_timeout", "15", nonNegative),
	variable("node.conn[0].timeo.auth_timeout", "45", nonNegative),
	variable("node.conn[0].timeo.noop_out_interval", "1", nonNegative),
	variable("node.conn[0].timeo.noop_out_timeout", "1", nonNegative),
	constant("node.conn[0].iscsi.MaxXmitDataSegmentLength", "0", between(0, 1<<24-1)),
	variable("node.conn[0].iscsi.MaxRecvDataSegmentLength", "262144", dataLength),
	variable("node.conn[0].iscsi.HeaderDigest", "None,CRC32C", digests),
	variable("node.conn[0].iscsi.DataDigest", "None,CRC32C", digests),
	constant("node.conn[0].iscsi.IFMarker", "No", yesNo),
	constant("node.conn[0].iscsi.OFMarker", "No", yesNo),
})

// sendTargetsTable is the record of a SendTargets discovery address.
var sendTargetsTable = slices.Concat(table{
	variable("discovery.startup", "manual", oneOf("manual", "automatic")),
	identity("discovery.type", "sendtargets"),
	identity("discovery.sendtargets.address", ""),
	identity("discovery.sendtargets.port", "3260"),
}, authSettings(discoveryAuth), table{
	variable("discovery.sendtargets.timeo.login_timeout", "15", nonNegative),
	constant("discovery.sendtargets.use_discoveryd", "No", yesNo),
	variable("discovery.sendtargets.discoveryd_poll_inval", "30", anyNumber),
	variable("discovery.sendtargets.reopen_max", "5", nonNegative),
	variable("discovery.sendtargets.timeo.auth_timeout", "45", nonNegative),
	variable("discovery.sendtargets.timeo.active_timeout", "30", nonNegative),
	variable("discovery.sendtargets.iscsi.MaxRecvDataSegmentLength", "32768", dataLength),
})

// isnsTable is the record of an iSNS server.
var isnsTable = table{
	variable("discovery.startup", "manual", oneOf("manual", "automatic")),
	identity("discovery.type", "isns"),
	identity("discovery.isns.address", ""),
	identity("discovery.isns.port", "3205"),
	constant("discovery.isns.use_discoveryd", "No", yesNo),
	variable("discovery.isns.discoveryd_poll_inval", "-1", anyNumber),
}

// daemonTable has the settings of iscsid.conf that belong to iscsid and to no record.
var daemonTable = table{
	variable("iscsid.startup", "", freeText),
	variable("iscsid.ipc_auth_uid", "No", yesNo),
	constant("iscsid.safe_logout", "No", yesNo),
}
