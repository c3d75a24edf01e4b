package wire

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Tag identifies an attribute (section 6.1).
type Tag uint32

// These are the attributes for iSCSI. The Fibre Channel attributes are omitted because they are not
// used.
const (
	Delimiter Tag = 0 // separates the message key from the operating attributes

	EntityID         Tag = 1
	EntityProtocol   Tag = 2
	ManagementIP     Tag = 3
	Timestamp        Tag = 4 // seconds since 1970
	ProtocolVersions Tag = 5
	Period           Tag = 6 // seconds for which a registration lasts
	EntityIndex      Tag = 7
	EntityNextIndex  Tag = 8

	PortalIP        Tag = 16
	PortalPort      Tag = 17
	PortalName      Tag = 18
	ESIInterval     Tag = 19 // seconds
	ESIPort         Tag = 20
	PortalIndex     Tag = 22
	SCNPort         Tag = 23
	PortalNextIndex Tag = 24
	PortalSecurity  Tag = 27

	NodeName      Tag = 32
	NodeType      Tag = 33
	NodeAlias     Tag = 34
	NodeSCNs      Tag = 35
	NodeIndex     Tag = 36
	NodeNextIndex Tag = 38
	NodeAuth      Tag = 42

	GroupNode      Tag = 48
	GroupIP        Tag = 49
	GroupPort      Tag = 50
	GroupTag       Tag = 51
	GroupIndex     Tag = 52
	GroupNextIndex Tag = 53

	SetID     Tag = 2049
	SetName   Tag = 2050
	SetStatus Tag = 2051
	SetNextID Tag = 2052

	DomainID       Tag = 2065
	DomainName     Tag = 2066
	MemberIndex    Tag = 2067
	MemberName     Tag = 2068
	MemberPortal   Tag = 2070 // index
	MemberIP       Tag = 2071
	MemberPort     Tag = 2072
	DomainFeatures Tag = 2078
	DomainNextID   Tag = 2079
)

// Kind is the type of object that an attribute belongs to.
type Kind uint8

// These are the kinds of object. Group is a portal group, which connects a node and a portal.
const (
	NoKind Kind = iota
	Entity
	Portal
	Node
	Group
	Set
	Domain
)

// Form is the encoding of an attribute's value.
type Form uint8

// These are the encodings.
const (
	Number  Form = iota + 1 // 4 bytes
	Long                    // 8 bytes
	Address                 // 16 bytes; an IPv4 address is ::ffff:a.b.c.d
	Text                    // ends with a zero byte
)

// Spec describes an attribute as the standard defines it.
type Spec struct {
	Tag  Tag
	Name string
	Of   Kind
	Form Form
	Most int  // maximum length of a text in bytes, including the NUL
	Made bool // assigned only by the server
}

// specs are ordered by tag.
var specs = []Spec{
	{EntityID, "entity identifier", Entity, Text, 256, false},
	{EntityProtocol, "entity protocol", Entity, Number, 0, false},
	{ManagementIP, "management address", Entity, Address, 0, false},
	{Timestamp, "timestamp", Entity, Long, 0, true},
	{ProtocolVersions, "protocol versions", Entity, Number, 0, false},
	{Period, "registration period", Entity, Number, 0, false},
	{EntityIndex, "entity index", Entity, Number, 0, true},
	{EntityNextIndex, "next entity index", Entity, Number, 0, true},

	{PortalIP, "portal address", Portal, Address, 0, false},
	{PortalPort, "portal port", Portal, Number, 0, false},
	{PortalName, "portal name", Portal, Text, 256, false},
	{ESIInterval, "ESI interval", Portal, Number, 0, false},
	{ESIPort, "ESI port", Portal, Number, 0, false},
	{PortalIndex, "portal index", Portal, Number, 0, true},
	{SCNPort, "SCN port", Portal, Number, 0, false},
	{PortalNextIndex, "next portal index", Portal, Number, 0, true},
	{PortalSecurity, "portal security", Portal, Number, 0, false},

	{NodeName, "iSCSI name", Node, Text, 224, false},
	{NodeType, "node type", Node, Number, 0, false},
	{NodeAlias, "alias", Node, Text, 256, false},
	{NodeSCNs, "SCN bitmap", Node, Number, 0, true},
	{NodeIndex, "node index", Node, Number, 0, true},
	{NodeNextIndex, "next node index", Node, Number, 0, true},
	{NodeAuth, "authentication method", Node, Text, 256, false},

	{GroupNode, "portal group's node", Group, Text, 224, false},
	{GroupIP, "portal group's address", Group, Address, 0, false},
	{GroupPort, "portal group's port", Group, Number, 0, false},
	{GroupTag, "portal group tag", Group, Number, 0, false},
	{GroupIndex, "portal group index", Group, Number, 0, true},
	{GroupNextIndex, "next portal group index", Group, Number, 0, true},

	{SetID, "domain set", Set, Number, 0, false},
	{SetName, "domain set's name", Set, Text, 256, false},
	{SetStatus, "domain set's status", Set, Number, 0, false},
	{SetNextID, "next domain set", Set, Number, 0, true},

	{DomainID, "domain", Domain, Number, 0, false},
	{DomainName, "domain's name", Domain, Text, 256, false},
	{MemberIndex, "member's node index", Domain, Number, 0, false},
	{MemberName, "member's iSCSI name", Domain, Text, 224, false},
	{MemberPortal, "member's portal index", Domain, Number, 0, false},
	{MemberIP, "member's address", Domain, Address, 0, false},
	{MemberPort, "member's port", Domain, Number, 0, false},
	{DomainFeatures, "domain's features", Domain, Number, 0, false},
	{DomainNextID, "next domain", Domain, Number, 0, true},
}

// Spec returns the description of an attribute, or false if the tag is unknown.
func (t Tag) Spec() (Spec, bool) {
	i, ok := slices.BinarySearchFunc(specs, t, func(s Spec, t Tag) int { return int(s.Tag) - int(t) })
	if !ok {
		return Spec{Tag: t}, false
	}
	return specs[i], true
}

func (t Tag) String() string {
	if s, ok := t.Spec(); ok {
		return s.Name
	}
	return "attribute " + strconv.FormatUint(uint64(t), 10)
}

// Tags returns the tags of a kind of object, in ascending order.
func (k Kind) Tags() (out []Tag) {
	for _, s := range specs {
		if s.Of == k {
			out = append(out, s.Tag)
		}
	}
	return out
}

// Attr is an attribute with its value in wire format. An attribute without a value requests that
// attribute, or acts as a wildcard in a key.
type Attr struct {
	Tag   Tag
	Value []byte
}

// Ask returns an attribute without a value.
func Ask(t Tag) Attr { return Attr{Tag: t} }

// Num returns an attribute with a numeric value.
func Num(t Tag, v uint32) Attr { return Attr{t, binary.BigEndian.AppendUint32(nil, v)} }

// Str returns an attribute with a text value.
func Str(t Tag, s string) Attr { return Attr{t, append([]byte(s), make([]byte, 4-len(s)%4)...)} }

// Addr returns an attribute with an IP address.
func Addr(t Tag, a netip.Addr) Attr {
	b := a.As16()
	return Attr{t, b[:]}
}

// Time returns an attribute with a time, in seconds since 1970.
func Time(t Tag, seconds uint64) Attr { return Attr{t, binary.BigEndian.AppendUint64(nil, seconds)} }

// Num returns the value as a number, or 0 if it is not a number.
func (a Attr) Num() uint32 {
	if len(a.Value) != 4 {
		return 0
	}
	return binary.BigEndian.Uint32(a.Value)
}

// Str returns the value as a string.
func (a Attr) Str() string {
	s, _, _ := strings.Cut(string(a.Value), "\x00")
	return s
}

// Addr returns the value as an IP address, or the zero value if it is not an address. It treats the
// obsolete IPv4-compatible form as IPv4, because open-isns may encode 127.0.0.1 as ::127.0.0.1.
func (a Attr) Addr() netip.Addr {
	if len(a.Value) == 16 && [12]byte(a.Value[:12]) == [12]byte{} && a.Value[12] != 0 {
		return netip.AddrFrom4([4]byte(a.Value[12:]))
	}
	x, _ := netip.AddrFromSlice(a.Value)
	return x.Unmap()
}

// Check returns an error if the value is invalid. An unknown attribute may have any value.
func (a Attr) Check() error {
	s, ok := a.Tag.Spec()
	if !ok || len(a.Value) == 0 {
		return nil
	}
	want := map[Form]int{Number: 4, Long: 8, Address: 16}[s.Form]
	if s.Form != Text {
		if len(a.Value) != want {
			return fmt.Errorf("%s has %d bytes, expected %d", s.Name, len(a.Value), want)
		}
		return nil
	}
	text, rest, _ := strings.Cut(string(a.Value), "\x00")
	switch {
	case len(text) >= s.Most:
		return fmt.Errorf("%s has %d bytes: the limit is %d", s.Name, len(text), s.Most-1)
	case strings.Trim(rest, "\x00") != "":
		return fmt.Errorf("%s has data after its terminating NUL", s.Name)
	case !utf8.ValidString(text), strings.ContainsFunc(text, unicode.IsControl):
		return fmt.Errorf("%s is not valid text: %q", s.Name, text)
	}
	return nil
}

// String returns a human-readable form of the attribute.
func (a Attr) String() string {
	if len(a.Value) == 0 {
		return a.Tag.String()
	}
	s, _ := a.Tag.Spec()
	switch s.Form {
	case Number:
		return fmt.Sprintf("%s %d", a.Tag, a.Num())
	case Text:
		return fmt.Sprintf("%s %q", a.Tag, a.Str())
	case Address:
		return fmt.Sprintf("%s %v", a.Tag, a.Addr())
	}
	return fmt.Sprintf("%s %x", a.Tag, a.Value)
}

// UDP is the bit that marks a port number as UDP instead of TCP.
const UDP = 1 << 16

// These are the bits of a node's type.
const (
	TypeTarget    = 1
	TypeInitiator = 2
	TypeControl   = 4
)

// These are the bits of the SCN bitmap (section 6.4.4). They select the events that a node
// subscribes to, and identify the event in a notification.
const (
	MemberAdded    = 1
	MemberRemoved  = 2
	ObjectUpdated  = 4
	ObjectAdded    = 8
	ObjectRemoved  = 16
	Management     = 32
	OnlyTargets    = 64 // and the subscriber itself
	OnlyInitiators = 128
)

// ProtocolISCSI is the EntityProtocol value for iSCSI.
const ProtocolISCSI = 2
