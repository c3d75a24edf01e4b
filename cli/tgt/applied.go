package tgt

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// The cluster retains both the configuration applied from a file and later changes made with other
// commands. When a file is applied again, only the edits to the file take effect. To find those
// edits, the type memory records the file's settings from the last time it was applied on this
// node.

// targetSettings holds the settings of a target as a configuration file specifies them.
type targetSettings struct {
	Params   map[string]string   `json:"params"` // includes state
	LUNs     map[int]lunSettings `json:"luns"`
	Rules    []string            `json:"rules"`    // tgtadm's -I and -Q options with their values
	Incoming map[string]string   `json:"incoming"` // digests of the secrets, by name
	Outgoing map[string]string   `json:"outgoing"`
}

type lunSettings struct {
	Path      string `json:"path"`
	Block     int    `json:"block"` // 0 means the disk's current block size
	ReadOnly  bool   `json:"read_only"`
	Removable bool   `json:"removable"`
	NoCache   bool   `json:"no_cache"`
}

// discovery is the pseudo-target to which discovery accounts are bound.
const discovery = "discovery"

// key returns the key of a target in appliedRecord.Targets.
func key(iqn string) string { return strings.ToLower(iqn) }

// on returns the settings that disk has if it matches l. An unspecified block size is taken from
// disk.
func (l lunSettings) on(disk lunSettings) lunSettings {
	if l.Block == 0 {
		l.Block = disk.Block
	}
	return l
}

// appliedRecord records the settings that were last applied from configuration files, by target.
type appliedRecord struct {
	Cluster string                    `json:"cluster"` // uuid
	Key     string                    `json:"key"`     // HMAC key for the digests of secrets
	Targets map[string]targetSettings `json:"targets"`

	path string
}

// appliedFile returns the path of the record. It is stored with the node's data, or next to the
// socket if that is not the default one.
func appliedFile(socket string) string {
	dir := filepath.Dir(socket)
	if socket == verbs.DefaultSocket {
		dir = "/var/lib/blockhouse"
	}
	return filepath.Join(dir, "imported-targets.json")
}

// loadApplied loads the record for a cluster. It returns an empty record if the file is missing, is
// unreadable or belongs to another cluster.
func loadApplied(path, cluster string) *appliedRecord {
	m := &appliedRecord{}
	if b, err := os.ReadFile(path); err != nil || json.Unmarshal(b, m) != nil || m.Cluster != cluster || m.Key == "" {
		m = &appliedRecord{Cluster: cluster, Key: rand.Text()}
	}
	if m.Targets == nil {
		m.Targets = map[string]targetSettings{}
	}
	m.path = path
	return m
}

// save saves the record. A user without write access works without one.
func (m *appliedRecord) save() error {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteFile(m.path, append(b, '\n'), 0o600)
}

func (m *appliedRecord) digest(secret string) string {
	h := hmac.New(sha256.New, []byte(m.Key))
	h.Write([]byte(secret))
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// has reports whether a previously applied file specified this secret for this account.
func (m *appliedRecord) has(u [2]string) bool {
	d := m.digest(u[1])
	for _, s := range m.Targets {
		if s.Incoming[u[0]] == d || s.Outgoing[u[0]] == d {
			return true
		}
	}
	return false
}

// of returns the settings that the file specifies for a target.
func (m *appliedRecord) of(t *confTarget) targetSettings {
	s := targetSettings{Params: map[string]string{}, LUNs: map[int]lunSettings{}, Incoming: map[string]string{},
		Outgoing: map[string]string{}}
	for _, kv := range t.params {
		s.Params[kv[0]] = kv[1]
	}
	for _, l := range t.luns {
		s.LUNs[l.number] = l.settings()
	}
	for _, a := range t.addresses {
		s.Rules = append(s.Rules, "-I "+a)
	}
	for _, n := range t.names {
		s.Rules = append(s.Rules, "-Q "+strings.ToLower(n))
	}
	if len(s.Rules) == 0 && !t.closed {
		s.Rules = []string{"-I ALL"}
	}
	slices.Sort(s.Rules)
	for _, u := range t.incoming {
		s.Incoming[u[0]] = m.digest(u[1])
	}
	if u := t.outgoing; u != nil {
		s.Outgoing[u[0]] = m.digest(u[1])
	}
	return s
}

func (l *confLUN) settings() lunSettings {
	s := lunSettings{Path: l.path, NoCache: l.cache != nil && !*l.cache}
	if !strings.HasPrefix(l.path, "volume:") {
		if abs, err := filepath.Abs(l.path); err == nil {
			s.Path = abs
		}
	}
	s.Block, _ = strconv.Atoi(l.block)
	all := slices.Clone(l.params)
	for _, p := range l.more {
		kv, _ := params(p) // checked when the file was read
		all = append(all, kv...)
	}
	for _, kv := range all {
		on, _ := boolean(kv[0], kv[1])
		switch kv[0] {
		case "readonly":
			s.ReadOnly = on
		case "removable":
			s.Removable = on
		case "mode_page":
			s.NoCache, _ = cachePage(kv[1])
		}
	}
	return s
}

// currentSettings returns a target's current settings in the cluster, in the same form as a file's
// settings. The secrets are empty because the API does not reveal them.
func (s *session) currentSettings(t *api.Target) targetSettings {
	out := targetSettings{Params: map[string]string{"state": "ready"}, LUNs: map[int]lunSettings{},
		Incoming: map[string]string{}, Outgoing: map[string]string{}}
	for _, p := range api.TargetParams {
		out.Params[p.Name] = p.Default
	}
	for k, v := range t.Params {
		out.Params[k] = v
	}
	if t.Offline {
		out.Params["state"] = "offline"
	}
	for _, l := range t.LUNs {
		v := s.volume(l.Volume)
		out.LUNs[l.LUN] = lunSettings{Path: backing(v, l.Volume), Block: blockSize(v), ReadOnly: l.ReadOnly,
			Removable: l.Removable, NoCache: l.NoCache}
	}
	addrs, names := split(&t.ACL)
	for _, a := range addrs {
		out.Rules = append(out.Rules, "-I "+a)
	}
	for _, n := range names {
		out.Rules = append(out.Rules, "-Q "+n)
	}
	for _, n := range t.Incoming {
		out.Incoming[n] = ""
	}
	if t.Outgoing != "" {
		out.Outgoing[t.Outgoing] = ""
	}
	return out
}

// paramDefault returns the value of a parameter that the file does not set.
func paramDefault(name string) string {
	for _, p := range api.TargetParams {
		if p.Name == name {
			return p.Default
		}
	}
	return "ready" // state
}

// sameRule reports whether two rules are equal in their stored form. For example, -I 10.0.0.0/8
// equals -I 10.1.0.0/8.
func sameRule(a, b string) bool {
	if a == b {
		return true
	}
	x, xok := strings.CutPrefix(a, "-I ")
	y, yok := strings.CutPrefix(b, "-I ")
	if !xok || !yok {
		return false
	}
	p, perr := addressRule(x)
	q, qerr := addressRule(y)
	return perr == nil && qerr == nil && slices.Equal(p, q)
}

func hasRule(rules []string, r string) bool {
	return slices.ContainsFunc(rules, func(x string) bool { return sameRule(x, r) })
}

// differences lists the settings in now, from the file, that the cluster's target there does not
// match.
func (now *targetSettings) differences(there *targetSettings) []string {
	var out []string
	add := func(what string) {
		if !slices.Contains(out, what) {
			out = append(out, what)
		}
	}
	for k, v := range now.Params {
		if there.Params[k] != v {
			add(k)
		}
	}
	for n, l := range now.LUNs {
		if there.LUNs[n] != l.on(there.LUNs[n]) {
			add(fmt.Sprintf("LUN %d", n))
		}
	}
	for _, r := range now.Rules {
		if !hasRule(there.Rules, r) {
			add(map[bool]string{true: "initiator-address", false: "initiator-name"}[strings.HasPrefix(r, "-I")])
		}
	}
	for u := range now.Incoming {
		if _, ok := there.Incoming[u]; !ok {
			add("incominguser")
		}
	}
	for u := range now.Outgoing {
		if _, ok := there.Outgoing[u]; !ok {
			add("outgoinguser")
		}
	}
	slices.Sort(out)
	return out
}
