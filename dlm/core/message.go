package core

// Member is a node that shares the lockspace. Since identifies the membership change in which the
// node joined, so a node that leaves and rejoins is a different member.
type Member struct {
	ID    uint32 // not 0
	Since uint64
}

// MessageType is the type of a message. The names follow the kernel's DLM messages where an
// equivalent exists.
type MessageType uint8

// The message types. Each message is sent to one node. Messages between two nodes are delivered in
// order, and none is lost within a generation. If a message cannot be delivered, a new generation
// is required.
const (
	// MsgLookup queries the directory node for the master of Name. If there is no master, the
	// sender becomes the master. In the MsgLookupReply, Node is the master and Token is a lower
	// bound for the tokens that it issues.
	MsgLookup MessageType = iota + 1
	MsgLookupReply
	// MsgRemove notifies the directory node that the sender no longer masters Name.
	MsgRemove
	// MsgRequest, MsgConvert and MsgUnlock send an operation to the master, which responds with a
	// MsgReply. Its Status is either the result or queued, in which case a second reply follows.
	MsgRequest
	MsgConvert
	MsgUnlock
	MsgReply
	// MsgCancel cancels the queued operation Op. The MsgReply for that operation reports the
	// cancellation, unless the grant came first.
	MsgCancel
	// MsgBast notifies a holder that it blocks a request for Mode.
	MsgBast

	// The next messages are used during recovery.

	// MsgName registers the sender with the directory node as the master of Name.
	MsgName
	// MsgNamed reports that the sender has sent all its MsgName messages. Since is the last
	// generation in which the sender completed recovery.
	MsgNamed
	// MsgLock sends a lock to the new master of Name, which responds with a MsgLockReply.
	MsgLock
	MsgLockReply
	// MsgDone reports that the sender has sent all its locks to their new masters.
	MsgDone

	// MsgMove announces that Node is now the master of Name. It is sent to the directory node,
	// which forwards it to Node. Value is the resource's value block, and Marks indicates whether
	// that value is invalid. Token is at least as high as every token issued for the resource.
	MsgMove
)

// Message is a message between nodes. Type determines which fields are used. Name and Value are
// valid until Clear, so a caller that sends the message later must copy them.
type Message struct {
	Type     MessageType
	From, To uint32
	Gen      uint64 // the sender's generation
	Since    uint64
	Node     uint32
	Lock     LockID // the receiver's ID for the lock; 0 in the first message about it
	Own      LockID // the sender's ID for the same lock
	Op       uint32 // per-lock sequence number of the operation
	Again    bool   // the request may have arrived before a recovery; Name is set
	Client   uint32
	Flags    Flags
	Mode     Mode  // requested or granted mode
	Held     Mode  // for MsgLock: the currently granted mode
	Queue    uint8 // for MsgLock: the queue that the lock is in
	State    uint8
	Status   Status
	Marks    Marks
	Token    uint64
	Place    uint64 // position in the queue
	Begin    uint64 // byte range of the lock
	End      uint64
	Seq      uint32 // number of writes to the value block, up to Value
	Later    bool   // sending may be delayed until the next message; unused by the receiver
	Name     []byte
	Value    []byte
}

// valid reports whether the message is well formed. References to locks and resources are checked
// where they are used.
func (m *Message) valid(valueLen int) bool {
	named, moded := len(m.Name) > 0, m.Mode == None || m.Mode.Valid()
	switch m.Type {
	case MsgLookup, MsgLookupReply, MsgRemove, MsgName, MsgMove:
		moded = true
	case MsgRequest:
		moded = m.Mode.Valid()
	case MsgConvert:
		named, moded = true, m.Mode.Valid()
	case MsgLock:
		switch queue(m.Queue) {
		case granted:
			moded = moded && m.Held.Valid()
		case converting:
			moded = m.Mode.Valid() && m.Held.Valid()
		case waiting:
			moded = m.Mode.Valid() && m.Held == None
		case unanswered:
			moded = moded && m.Held == None
		default:
			return false
		}
	case MsgReply:
		named, moded = true, moded && m.Status >= Granted && m.Status <= elsewhere
	case MsgUnlock:
		named = named || !m.Again
	case MsgCancel, MsgBast, MsgNamed, MsgLockReply, MsgDone:
		named = true
	default:
		return false
	}
	return named && moded && m.From != 0 && len(m.Name) <= MaxName && len(m.Value) <= valueLen
}

// Messages returns the outgoing messages that were produced since the last Clear.
func (s *Space) Messages() []Message { return s.sends }

func (s *Space) send(m Message) {
	m.From, m.Gen = s.node, s.gen
	s.sends = append(s.sends, m)
}

// copyBytes returns a copy of p that is valid until Clear.
func (s *Space) copyBytes(p []byte) []byte {
	at := len(s.values)
	s.values = append(s.values, p...)
	return s.values[at:len(s.values):len(s.values)]
}

// copyValueBlock returns a copy of the lock's value block, or nil if the lock has none or the
// operation does not use it.
func (s *Space) copyValueBlock(l *lock) []byte {
	if l.flags&ValBlk == 0 || l.value == 0 {
		return nil
	}
	return s.copyBytes(s.blocks.bytes(l.value, s.valueLen))
}
