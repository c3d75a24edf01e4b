package fencing

import (
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Builtin lists the fence agents that are built into clusterd: SCSI persistent reservations and the
// sbd poison pill.
var Builtin = []string{"scsi", "sbd"}

// Device is a fence device as configured by an administrator.
type Device struct {
	Name   string            `json:"name"`
	Agent  string            `json:"agent"` // for example fence_ipmilan, or one of Builtin
	Params map[string]string `json:"params,omitempty"`
	// Sealed holds the secret options as a JSON object, sealed for SealOwner(Name) with the cluster
	// key whose ID is Key. So a dump of the Raft log does not reveal them.
	Sealed []byte `json:"sealed,omitempty"`
	Key    string `json:"key,omitempty"`
	// Actions lists the actions that the agent advertised when the device was configured.
	Actions []string `json:"actions"`
	// Unfence reports that the agent requires each node to run "on" for itself before it uses
	// storage.
	Unfence   bool          `json:"unfence,omitempty"`
	Executors []string      `json:"executors,omitempty"` // nodes that can reach the device; empty means all
	Timeout   time.Duration `json:"timeout_ns,omitempty"`
	Changed   uint64        `json:"changed"` // log index of the last change; the version for compare-and-set
}

// SealOwner returns the owner string for which the secrets of a device are sealed.
func SealOwner(device string) string { return "fence-device/" + device }

func (d *Device) clone() Device {
	c := *d
	c.Params, c.Sealed = maps.Clone(d.Params), slices.Clone(d.Sealed)
	c.Actions, c.Executors = slices.Clone(d.Actions), slices.Clone(d.Executors)
	return c
}

// Use is the use of one device in a node's fence method.
type Use struct {
	Device string            `json:"device"`
	Plug   string            `json:"plug,omitempty"` // the node's name on the device; defaults to the node name
	Params map[string]string `json:"params,omitempty"`
	Action string            `json:"action,omitempty"` // used verbatim; empty selects the agent's best action
	Delay  time.Duration     `json:"delay_ns,omitempty"`
}

// Way is a configured fence method of a node. It succeeds only if all of its uses succeed.
type Way struct {
	Name string `json:"name"`
	Uses []Use  `json:"uses"`
}

// Ways holds the configured fence methods of a node. They are tried in order after target-level
// fencing, which needs no configuration.
type Ways struct {
	Node    string `json:"node"`
	Ways    []Way  `json:"ways"`
	Off     bool   `json:"off,omitempty"` // leave the node off instead of restarting it
	Changed uint64 `json:"changed"`
}

func (w *Ways) clone() Ways {
	c := *w
	c.Ways = slices.Clone(w.Ways)
	for i := range c.Ways {
		c.Ways[i].Uses = slices.Clone(c.Ways[i].Uses)
		for k := range c.Ways[i].Uses {
			c.Ways[i].Uses[k].Params = maps.Clone(c.Ways[i].Uses[k].Params)
		}
	}
	return c
}

// DeviceSet creates a device if Version is 0, or replaces the device whose Changed equals Version.
// Value: Device.
type DeviceSet struct {
	Device  Device `json:"device"`
	Version uint64 `json:"version"`
}

// DeviceDelete removes a device that no node's method uses. Value: nil.
type DeviceDelete struct {
	Name string `json:"name"`
}

// WaysSet replaces the fence methods of a node. An empty list removes them. Version is the Changed
// of the methods being replaced, or 0 if there are none. Value: Ways.
type WaysSet struct {
	Ways    Ways   `json:"ways"`
	Version uint64 `json:"version"`
}

// CutAck is a target's acknowledgment that it has revoked the access of an open fence's victim to
// the volumes. The victim's sessions are closed, none of its I/O is in the backend, and its logins
// will be rejected (SAFETY §3). The target has made that promise durable before it sends the
// command. If the fence is already closed, the command clears the pending cuts. Only in that case
// may a node acknowledge for itself: its host's I/O to its own target has finished, and it has
// rejoined. Value: nil.
type CutAck struct {
	Victim      string   `json:"victim"`
	Epoch       uint64   `json:"epoch"` // epoch of the eviction
	By          string   `json:"by"`    // the target's node
	Incarnation uint64   `json:"incarnation"`
	Volumes     []string `json:"volumes"` // UUIDs
}

// FSMKind implements fsm.Command.
func (DeviceSet) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Fence, kindDeviceSet, 1 }
func (DeviceDelete) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Fence, kindDeviceDelete, 1 }
func (WaysSet) FSMKind() (fsm.ID, uint16, uint32)      { return fsm.Fence, kindWaysSet, 1 }
func (CutAck) FSMKind() (fsm.ID, uint16, uint32)       { return fsm.Fence, kindCutAck, 1 }

func validName(what, s string) error {
	if s == "" || len(s) > 63 || strings.ContainsFunc(s, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune("._-", r)
	}) {
		return fmt.Errorf("invalid %s name %q: must be 1 to 63 letters, digits, dots, underscores and hyphens", what, s)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *DeviceSet) Validate() error {
	d := &c.Device
	if err := validName("fence device", d.Name); err != nil {
		return err
	}
	switch _, err := hex.DecodeString(d.Key); {
	case !slices.Contains(Builtin, d.Agent) && !strings.HasPrefix(d.Agent, "fence_") || strings.ContainsAny(d.Agent, "/ "):
		return fmt.Errorf("fence device %s: invalid agent %q: must be a program named fence_* or a built-in agent (%s)",
			d.Name, d.Agent, strings.Join(Builtin, ", "))
	case len(d.Actions) == 0:
		return fmt.Errorf("fence device %s: the actions that %s supports are unknown", d.Name, d.Agent)
	case d.Timeout < 0:
		return fmt.Errorf("fence device %s: the timeout must not be negative", d.Name)
	case (len(d.Sealed) > 0) != (d.Key != ""), err != nil:
		return fmt.Errorf("fence device %s: encrypted options and a valid key ID must be set together", d.Name)
	}
	for k, v := range d.Params {
		if strings.ContainsAny(k, "\n=") || strings.Contains(v, "\n") || k == "" {
			return fmt.Errorf("fence device %s: invalid option %q: the name must not be empty or contain '=', "+
				"and neither name nor value may contain a newline", d.Name, k)
		}
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *WaysSet) Validate() error {
	if c.Ways.Node == "" {
		return fmt.Errorf("set fence methods: the node name is missing")
	}
	seen := map[string]bool{}
	for _, w := range c.Ways.Ways {
		if err := validName("fence method", w.Name); err != nil {
			return err
		}
		if seen[w.Name] || w.Name == string(Target) || w.Name == string(Manual) {
			return fmt.Errorf("fence method %s of %s: the name is reserved or already in use", w.Name, c.Ways.Node)
		}
		seen[w.Name] = true
		if len(w.Uses) == 0 {
			return fmt.Errorf("fence method %s of %s: at least one device is required", w.Name, c.Ways.Node)
		}
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *CutAck) Validate() error {
	if c.Victim == "" || c.By == "" || c.Epoch == 0 {
		return fmt.Errorf("acknowledge target-level fence: the fenced node, the epoch and the target node are required")
	}
	return nil
}

// Devices returns the fence devices, sorted by name. Call it inside fsm.FSM.View.
func (m *Machine) Devices() []Device {
	out := make([]Device, 0, len(m.s.Devices))
	for _, k := range slices.Sorted(maps.Keys(m.s.Devices)) {
		out = append(out, m.s.Devices[k].clone())
	}
	return out
}

// Ways returns the configured fence methods of a node. The list is empty if there are none. Call it
// inside fsm.FSM.View.
func (m *Machine) Ways(node string) Ways {
	if w := m.s.Ways[node]; w != nil {
		return w.clone()
	}
	return Ways{Node: node}
}

// AllWays returns the configured fence methods of all nodes. Call it inside fsm.FSM.View.
func (m *Machine) AllWays() []Ways {
	out := make([]Ways, 0, len(m.s.Ways))
	for _, k := range slices.Sorted(maps.Keys(m.s.Ways)) {
		out = append(out, m.s.Ways[k].clone())
	}
	return out
}

func versionConflict(op, object string, have, want uint64) error {
	why := fmt.Sprintf("modified concurrently: the current version is %d, expected %d", have, want)
	switch {
	case have == 0:
		return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: object, Why: "not found",
			Next: "clusteradm fence device list"}
	case want == 0:
		return &fsm.Error{Kind: fsm.KindExists, Op: op, Object: object, Why: "already exists",
			Next: "clusteradm fence device list"}
	}
	return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: object, Why: why, Next: "clusteradm fence device list"}
}

func (m *Machine) deviceSet(index uint64, c *DeviceSet) (any, error) {
	d := c.Device.clone()
	have := uint64(0)
	if old := m.s.Devices[d.Name]; old != nil {
		have = old.Changed
	}
	if have != c.Version {
		return nil, versionConflict("set fence device", d.Name, have, c.Version)
	}
	d.Changed = index
	m.s.Devices[d.Name] = &d
	return d.clone(), nil
}

func (m *Machine) deviceDelete(c *DeviceDelete) (any, error) {
	if m.s.Devices[c.Name] == nil {
		return nil, versionConflict("delete fence device", c.Name, 0, 0)
	}
	for _, w := range m.AllWays() {
		for _, x := range w.Ways {
			if slices.ContainsFunc(x.Uses, func(u Use) bool { return u.Device == c.Name }) {
				return nil, &fsm.Error{Kind: fsm.KindRefused, Op: "delete fence device", Object: c.Name,
					Why:  fmt.Sprintf("the device is used by fence method %s of node %s", x.Name, w.Node),
					Next: advice.Run("fence method clear %s", w.Node)}
			}
		}
	}
	delete(m.s.Devices, c.Name)
	return nil, nil
}

func (m *Machine) waysSet(index uint64, c *WaysSet) (any, error) {
	w := c.Ways.clone()
	have := uint64(0)
	if old := m.s.Ways[w.Node]; old != nil {
		have = old.Changed
	}
	if have != c.Version {
		return nil, versionConflict("set fence methods of", w.Node, have, c.Version)
	}
	for _, x := range w.Ways {
		for _, u := range x.Uses {
			if m.s.Devices[u.Device] == nil {
				return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "set fence methods of", Object: w.Node,
					Why: "no such fence device: " + u.Device, Next: "clusteradm fence device list"}
			}
		}
	}
	if len(w.Ways) == 0 {
		delete(m.s.Ways, w.Node)
		return w, nil
	}
	w.Changed = index
	m.s.Ways[w.Node] = &w
	return w.clone(), nil
}

// cutAck records the acknowledgment in the open fence. It also clears the cuts that older fences of
// the victim left pending, because a cut in one epoch covers all earlier epochs. The volumes are
// stored as a set, because acknowledgments may be repeated.
func (m *Machine) cutAck(c *CutAck) (any, error) {
	o := m.s.Open[c.Victim]
	if o != nil && c.Victim == c.By {
		return nil, &fsm.Error{Kind: fsm.KindInvalid, Op: "acknowledge target-level fence on", Object: c.By,
			Why: "an evicted node cannot confirm its own fence"}
	}
	m.s.Pending = slices.DeleteFunc(m.s.Pending, func(p PendingCut) bool {
		return p.Node == c.Victim && p.Epoch <= c.Epoch && slices.Contains(c.Volumes, p.Volume)
	})
	if o == nil || o.Epoch != c.Epoch {
		return nil, nil
	}
	if o.Cuts == nil {
		o.Cuts = map[string]string{}
	}
	for _, v := range c.Volumes {
		o.Cuts[v] = c.By
	}
	return nil, nil
}
