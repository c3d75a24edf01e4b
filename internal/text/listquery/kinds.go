package listquery

import "reflect"

// kind describes the lists of one item type.
type kind struct {
	// key names the fields that identify an item. They also order the pages, unless ownOrder is set.
	key []string
	// ownOrder is set if the list's own order has a meaning, so that pages keep it.
	ownOrder bool
	// tail is set if a limit without a sort order selects the end of the list.
	tail bool
	// defaultLimit applies if a query has no limit. 0 means all items.
	defaultLimit int
}

// kinds describes the types of package api whose key is not "name" or "id", by the type's name.
var kinds = map[string]kind{
	"AuditEntry":     {key: []string{"seq"}, tail: true, defaultLimit: 100},
	"Credential":     {key: []string{"id"}},
	"DeletedVolume":  {key: []string{"name", "uuid"}},
	"Disk":           {key: []string{"volume", "host"}},
	"Fence":          {key: []string{"node"}},
	"FenceEvent":     {key: []string{"index", "node", "event"}, ownOrder: true},
	"FenceMethods":   {key: []string{"node"}},
	"Filesystem":     {key: []string{"table"}},
	"HostPaths":      {key: []string{"initiator", "target"}},
	"ISNSControl":    {key: []string{"name", "from"}},
	"ISNSServer":     {key: []string{"node"}},
	"LUN":            {key: []string{"target", "lun"}},
	"LostVolume":     {key: []string{"name", "uuid"}},
	"NodeCapacity":   {key: []string{"node"}},
	"Portal":         {key: []string{"node", "address"}},
	"Problem":        {key: []string{"code", "name"}, ownOrder: true},
	"RecoverySource": {key: []string{"volume", "from"}, ownOrder: true},
	"RefusedLogin":   {key: []string{"initiator", "address", "target"}, ownOrder: true},
	"Reservation":    {key: []string{"volume"}},
	"ServicePlan":    {key: []string{"service"}},
	"Session":        {key: []string{"node", "tsih"}},
	"Snapshot":       {key: []string{"volume", "id"}},
	"Target":         {key: []string{"iqn"}},
	"Task":           {key: []string{"id"}, ownOrder: true},
}

// kindOf returns the kind of an item type. A type that is not in kinds has the key "name" or "id".
// If it has neither field, its pages keep the list's own order.
func kindOf(item reflect.Type) kind {
	if k, ok := kinds[item.Name()]; ok {
		return k
	}
	fields := fieldsOf(item)
	for _, name := range []string{"name", "id"} {
		if _, err := findField(fields, name); err == nil {
			return kind{key: []string{name}}
		}
	}
	return kind{ownOrder: true}
}
