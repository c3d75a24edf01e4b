package api

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// TargetParam is a parameter of a target that an administrator may set.
type TargetParam struct {
	Name     string
	Default  string   // value used if the parameter is not set
	Min, Max uint64   // range of a number; Max is 0 if not numeric
	Values   []string // Values lists the allowed choices. A preference list is several of them, separated by commas.
}

// TargetParams lists the parameters that TargetSet accepts, in tgtadm's order. They are those of
// RFC 7143 section 13 and tgtadm's own.
var TargetParams = []TargetParam{
	{Name: "nop_interval", Default: "1", Max: 3600},
	{Name: "nop_count", Default: "1", Max: 100},
	{Name: "MaxRecvDataSegmentLength", Default: "262144", Min: 512, Max: 16777215},
	{Name: "HeaderDigest", Default: "None,CRC32C", Values: []string{"None", "CRC32C"}},
	{Name: "DataDigest", Default: "None,CRC32C", Values: []string{"None", "CRC32C"}},
	{Name: "InitialR2T", Default: "No", Values: yesNo},
	{Name: "MaxOutstandingR2T", Default: "8", Min: 1, Max: 65535},
	{Name: "ImmediateData", Default: "Yes", Values: yesNo},
	{Name: "FirstBurstLength", Default: "262144", Min: 512, Max: 16777215},
	{Name: "MaxBurstLength", Default: "1048576", Min: 512, Max: 16777215},
	{Name: "DataPDUInOrder", Default: "Yes", Values: []string{"Yes"}},
	{Name: "DataSequenceInOrder", Default: "Yes", Values: []string{"Yes"}},
	{Name: "ErrorRecoveryLevel", Default: "0", Max: 2},
	{Name: "IFMarker", Default: "No", Values: []string{"No"}},
	{Name: "OFMarker", Default: "No", Values: []string{"No"}},
	{Name: "DefaultTime2Wait", Default: "2", Max: 3600},
	{Name: "DefaultTime2Retain", Default: "0", Max: 3600},
	{Name: "OFMarkInt", Default: "Reject", Values: []string{"Reject"}},
	{Name: "IFMarkInt", Default: "Reject", Values: []string{"Reject"}},
	{Name: "MaxConnections", Default: "8", Min: 1, Max: 65535},
	{Name: "RDMAExtensions", Default: "No", Values: []string{"No"}},
	{Name: "TargetRecvDataSegmentLength", Default: "262144", Min: 512, Max: 16777215},
	{Name: "InitiatorRecvDataSegmentLength", Default: "262144", Min: 512, Max: 16777215},
	{Name: "MaxOutstandingUnexpectedPDUs", Default: "0", Max: 65535},
	{Name: "MaxXmitDataSegmentLength", Default: "262144", Min: 512, Max: 16777215},
	{Name: "MaxQueueCmd", Default: "128", Min: 1, Max: 512},
}

// NopInterval is how often an idle connection is pinged, and how long the target waits for the
// reply before it resets the connection. It applies regardless of a target's nop_interval and
// nop_count.
const NopInterval = time.Second

// TargetParamNote returns an explanation if the value is accepted but not applied as given, and ""
// otherwise. Configuration files written for tgt contain such values.
func TargetParamNote(name, value string) string {
	if name != "nop_interval" && name != "nop_count" || value == "" || value == "1" {
		return ""
	}
	return fmt.Sprintf("%s=%s is stored, but the value 1 is used: an idle connection is pinged every second "+
		"and reset if it does not respond within another second. "+
		"Otherwise a write stuck on one path could land after newer ones from another path", name, value)
}

// Target parameters that redirect initiators to another portal at login (RFC 7143 11.13.5), under
// tgtadm's names. Only RedirectAddress is required. The port defaults to 3260 and the reason to
// Temporary. A login at the portal that the parameters name is accepted.
const (
	RedirectAddress = "RedirectAddress"
	RedirectPort    = "RedirectPort"
	RedirectReason  = "RedirectReason" // Temporary, Permanent
)

// RedirectOf returns the portal (HOST:PORT) to which params redirect initiators, and whether the
// redirection is permanent. The portal is empty if there is no redirection.
func RedirectOf(params map[string]string) (portal string, permanent bool) {
	a := params[RedirectAddress]
	if a == "" {
		return "", false
	}
	port := params[RedirectPort]
	if port == "" {
		port = "3260"
	}
	return net.JoinHostPort(a, port), params[RedirectReason] == "Permanent"
}

// checkRedirect implements CheckTargetParam for the redirect parameters. ok reports whether name is
// one of them.
func checkRedirect(name, value string) (ok bool, err error) {
	switch {
	case name != RedirectAddress && name != RedirectPort && name != RedirectReason:
		return false, nil
	case value == "":
	case name == RedirectReason && value != "Temporary" && value != "Permanent":
		return true, fmt.Errorf("invalid parameter %s=%s: must be Temporary or Permanent", name, value)
	case name == RedirectPort:
		if n, err := strconv.ParseUint(value, 10, 16); err != nil || n == 0 {
			return true, fmt.Errorf("invalid parameter %s=%s: must be between 1 and 65535", name, value)
		}
	case name == RedirectAddress:
		ip, err := netip.ParseAddr(value)
		switch {
		case err == nil && (ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != ""):
			return true, fmt.Errorf("invalid parameter %s=%s: must be a unicast address without a zone", name, value)
		case err != nil && !dnsName.MatchString(value):
			return true, fmt.Errorf("invalid parameter %s=%s: must be an IP address or a host name that initiators can "+
				"resolve; set the port with %s", name, value, RedirectPort)
		}
	}
	return true, nil
}

// dnsName matches a host name (RFC 1123 2.1) that is not purely numeric.
var dnsName = regexp.MustCompile(`^([A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?\.)*[A-Za-z]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?$`)

var yesNo = []string{"Yes", "No"}

// CheckTargetParam returns an error if the parameter is unknown or its value is invalid. An empty
// value selects the default and is always valid.
func CheckTargetParam(name, value string) error {
	if ok, err := checkRedirect(name, value); ok {
		return err
	}
	i := slices.IndexFunc(TargetParams, func(p TargetParam) bool { return p.Name == name })
	if i < 0 {
		return fmt.Errorf("unknown parameter %q", name)
	}
	p := &TargetParams[i]
	switch {
	case value == "":
	case len(p.Values) == 0:
		n, err := strconv.ParseUint(value, 10, 64)
		if err != nil || n < p.Min || n > p.Max {
			return fmt.Errorf("invalid parameter %s=%s: must be between %d and %d", name, value, p.Min, p.Max)
		}
	default:
		seen := map[string]bool{}
		for v := range strings.SplitSeq(value, ",") {
			if !slices.Contains(p.Values, v) || seen[v] || len(seen) > 0 && !strings.Contains(p.Default, ",") {
				return fmt.Errorf("invalid parameter %s=%s: must be %s", name, value, strings.Join(p.Values, " or "))
			}
			seen[v] = true
		}
	}
	return nil
}
