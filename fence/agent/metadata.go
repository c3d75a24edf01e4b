package agent

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// Action is an operation of a fence agent.
type Action string

// These are the actions that FenceAgentAPI defines.
const (
	Off         Action = "off"
	On          Action = "on"
	Reboot      Action = "reboot"
	Status      Action = "status"
	Monitor     Action = "monitor"
	List        Action = "list"
	ListStatus  Action = "list-status"
	GetMetadata Action = "metadata"
	Manpage     Action = "manpage"
	ValidateAll Action = "validate-all"
	Diag        Action = "diag"
)

// Param is an option that an agent supports.
type Param struct {
	Name       string
	Required   bool
	Deprecated bool   // this is an old name
	Obsoletes  string // the old name that this one replaces
	Type       string // string, boolean, integer, second, select
	Default    string
	HasDefault bool
	Short      string
}

// ActionInfo is an action that an agent advertises.
type ActionInfo struct {
	Name Action
	// OnTarget means that the action must run on its target node.
	OnTarget bool
	// Automatic, on the action On, means unfencing. A node must run the action for itself before it
	// uses storage.
	Automatic bool
}

// Metadata is an agent's description of itself.
type Metadata struct {
	Name    string
	Short   string
	Params  []Param
	Actions []ActionInfo
	Aliases []string // other names of the same program

	byName map[string]int
	// newer maps an old option name to its immediate successor.
	newer map[string]string
}

// maxMetadata limits the size of an agent's metadata. The largest of Debian's agents writes 25 KiB.
const maxMetadata = 1 << 20

// ErrMetadata is the error for unusable metadata.
var ErrMetadata = errors.New("invalid fence agent metadata")

// ParseMetadata parses the document that an agent prints for action=metadata. It skips unknown
// elements and attributes, which vary between generations of agents.
func ParseMetadata(b []byte) (*Metadata, error) {
	if len(b) > maxMetadata {
		return nil, fmt.Errorf("%w: %d bytes, but the limit is %d", ErrMetadata, len(b), maxMetadata)
	}
	var doc struct {
		XMLName  xml.Name
		Name     string `xml:"name,attr"`
		Short    string `xml:"shortdesc,attr"`
		Symlinks []struct {
			Name string `xml:"name,attr"`
		} `xml:"symlink"`
		Params []struct {
			Name       string `xml:"name,attr"`
			Required   string `xml:"required,attr"`
			Deprecated string `xml:"deprecated,attr"`
			Obsoletes  string `xml:"obsoletes,attr"`
			Content    struct {
				Type    string  `xml:"type,attr"`
				Default *string `xml:"default,attr"`
			} `xml:"content"`
			Short string `xml:"shortdesc"`
		} `xml:"parameters>parameter"`
		Actions []struct {
			Name      string `xml:"name,attr"`
			OnTarget  string `xml:"on_target,attr"`
			Automatic string `xml:"automatic,attr"`
		} `xml:"actions>action"`
	}
	// Some agents print a line before the document.
	if i := bytes.IndexByte(b, '<'); i > 0 {
		b = b[i:]
	}
	d := xml.NewDecoder(bytes.NewReader(b))
	// Agents declare encodings that they do not use; their text is ASCII.
	d.CharsetReader = func(_ string, r io.Reader) (io.Reader, error) { return r, nil }
	if err := d.Decode(&doc); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMetadata, err)
	}
	if doc.XMLName.Local != "resource-agent" {
		return nil, fmt.Errorf("%w: the root element is <%s>, expected <resource-agent>", ErrMetadata, doc.XMLName.Local)
	}
	m := &Metadata{Name: doc.Name, Short: doc.Short, byName: map[string]int{}, newer: map[string]string{}}
	for _, s := range doc.Symlinks {
		m.Aliases = append(m.Aliases, s.Name)
	}
	for _, p := range doc.Params {
		if p.Name == "" {
			continue
		}
		q := Param{Name: p.Name, Required: parseBool(p.Required), Deprecated: parseBool(p.Deprecated), Obsoletes: p.Obsoletes,
			Type: p.Content.Type, Short: strings.TrimSpace(p.Short)}
		if p.Content.Default != nil {
			q.Default, q.HasDefault = *p.Content.Default, true
		}
		if _, twice := m.byName[q.Name]; twice {
			continue
		}
		m.byName[q.Name] = len(m.Params)
		m.Params = append(m.Params, q)
		for _, old := range strings.FieldsFunc(p.Obsoletes, func(r rune) bool { return r == ',' || r == ' ' }) {
			if old != q.Name {
				m.newer[old] = q.Name
			}
		}
	}
	for _, a := range doc.Actions {
		if a.Name != "" {
			m.Actions = append(m.Actions, ActionInfo{Action(a.Name), parseBool(a.OnTarget), parseBool(a.Automatic)})
		}
	}
	if len(m.Actions) == 0 {
		return nil, fmt.Errorf("%w: the agent advertises no actions", ErrMetadata)
	}
	return m, nil
}

func parseBool(s string) bool {
	switch strings.ToLower(s) {
	case "1", "true", "yes", "on":
		return true
	}
	return false
}

// Action returns the description of an action, and reports whether the agent advertises it.
func (m *Metadata) Action(a Action) (ActionInfo, bool) {
	for _, x := range m.Actions {
		if x.Name == a {
			return x, true
		}
	}
	return ActionInfo{Name: a}, false
}

// Advertises reports whether the agent advertises an action.
func (m *Metadata) Advertises(a Action) bool { _, ok := m.Action(a); return ok }

// Unfences reports whether nodes must run "on" for themselves before they use storage, and whether
// that action must run on the node itself.
func (m *Metadata) Unfences() (must, onTarget bool) {
	a, ok := m.Action(On)
	return ok && (a.Automatic || a.OnTarget), a.OnTarget
}

// Power reports whether the agent is a power agent, meaning that it advertises off, on and reboot.
// Fabric agents, which disconnect a node from storage, have no reboot.
func (m *Metadata) Power() bool {
	return m.Advertises(Off) && m.Advertises(On) && m.Advertises(Reboot)
}

// Knows reports whether the agent advertises an option. Deprecated names count too.
func (m *Metadata) Knows(param string) bool { _, ok := m.byName[param]; return ok }

// wellKnown maps old option names to the successors that all generations of agents share. It is
// used if the metadata names no successor (FenceAgentAPI "aliases").
var wellKnown = map[string]string{
	"option": "action", "port": "plug", "ipaddr": "ip", "login": "username", "passwd": "password",
	"passwd_script": "password_script", "debug": "debug_file",
}

// Spelling returns the name under which this agent accepts an option. That is the successor that
// its metadata names, the well-known successor if only that is advertised, or the old name if the
// agent predates the new one.
func (m *Metadata) Spelling(name string) string {
	for range 8 { // follow the chain, with a bound in case it loops
		if n, ok := m.newer[name]; ok && m.Knows(n) {
			name = n
			continue
		}
		break
	}
	if name == "option" {
		return "action"
	}
	if m.Knows(name) {
		return name
	}
	if n, ok := wellKnown[name]; ok && m.Knows(n) {
		return n
	}
	for old, n := range wellKnown {
		if n == name && m.Knows(old) {
			return old
		}
	}
	// FenceAgentAPI: - and _ are the same in names.
	if n := strings.ReplaceAll(name, "-", "_"); m.Knows(n) {
		return n
	}
	return name
}

// Resolve translates configured option names into those that the agent accepts. It returns an error
// if two names of one option have different values, because agents differ in which one wins. The
// notes list the names that were replaced, and those that the agent does not know and will ignore.
func (m *Metadata) Resolve(params map[string]string) (out map[string]string, notes []string, err error) {
	out = map[string]string{}
	from := map[string]string{}
	for _, k := range slices.Sorted(maps.Keys(params)) {
		v := params[k]
		n := m.Spelling(k)
		if prev, twice := out[n]; twice && prev != v {
			return nil, nil, fmt.Errorf("options %s and %s of %s are aliases but have different values", from[n], k, m.Name)
		}
		out[n], from[n] = v, k
		if n != k {
			notes = append(notes, fmt.Sprintf("option %s of %s has been renamed to %s", k, m.Name, n))
		}
		if n != "action" && !m.Knows(n) {
			notes = append(notes, fmt.Sprintf("option %s is unknown to %s and will be ignored", k, m.Name))
		}
	}
	return out, notes, nil
}

// Missing returns the current names of the required options that are not set and have no default.
// It omits the plug, which Run fills in.
func (m *Metadata) Missing(params map[string]string) []string {
	var out []string
	for _, p := range m.Params {
		if !p.Required || p.Deprecated || p.HasDefault || p.Name == "action" || p.Name == "plug" || p.Name == "port" {
			continue
		}
		if _, ok := params[p.Name]; !ok {
			out = append(out, p.Name)
		}
	}
	return out
}
