package api

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/url"
	"strings"
	"time"
)

// PathWatch is the path of the stream of changes. WatchEvent describes the protocol.
const PathWatch = "/v1/watch"

// RouteWatch streams the changes of lists and documents.
var RouteWatch = declare[WatchQuery, WatchEvent]("GET", PathWatch, ForReaders, view.kind(KindEvents).strictQuery(),
	"streams the content and then the changes of each ?topic=URL as server-sent events; "+
		"the header Last-Event-ID or ?resume=ID continues an earlier stream")

// WatchQuery is the request to open a stream of changes.
type WatchQuery struct {
	// Topics has the URLs of the lists and documents to watch.
	Topics []string `query:"topic,required"`
	// Resume is the ID of the event after which an earlier stream continues.
	Resume string `query:"resume,allowempty"`
}

// WatchEventType is the type of a WatchEvent, and the name of its server-sent event.
type WatchEventType string

// The types of events. A client must ignore a type that it does not know.
const (
	// WatchReload has the whole content of a topic, which replaces what the client has.
	WatchReload WatchEventType = "reload"
	// WatchRows has the changes of a list since the topic's previous event.
	WatchRows WatchEventType = "rows"
	// WatchFailure has the error that a GET of the topic returns now, such as CodeNotFound. The
	// stream continues, and WatchReload follows when the topic can be read again. A reading that
	// takes more than eight seconds is reported with CodeTimeout.
	WatchFailure WatchEventType = "failure"
	// WatchHeartbeat has no topic. It shows that the node is still responding.
	WatchHeartbeat WatchEventType = "heartbeat"
)

// WatchHeartbeatInterval is the longest time between two events of a stream.
const WatchHeartbeatInterval = 2 * time.Second

// MaxWatchTopics is the maximum number of topics in one stream.
const MaxWatchTopics = 32

// WatchEvent is the data of one server-sent event of /v1/watch.
//
// A request names up to 32 topics. A topic is the path and query of a GET request to a watchable
// route, escaped as a query value:
//
//	/v1/watch?topic=/v1/summary&topic=%2Fv1%2Fvolumes%3Fq%3Dhealth!%3Dok%26limit%3D50
//
// An invalid topic fails the whole request with an ordinary error response. Otherwise each topic
// begins with "reload" or "failure", so the client needs no separate GET. A list continues with
// "rows" when the requested page changes, and any other document continues with "reload". A topic
// changes at most once a second, and less often if its list has thousands of items. A "heartbeat"
// is sent after two seconds without another event. To change its topics, a client opens a new
// stream.
//
// A client that reconnects with the same topics and the ID of its last event receives only what
// has changed. If the node no longer knows that state, it sends "reload". A slow client receives
// fewer and larger events, and is disconnected if it does not read for ten seconds. The stream
// also ends when its credential is revoked.
//
// The items of /v1/volumes omit lease_left_ns, because it changes all the time. Use ?fields= to
// leave out other such fields, for example the counters of sessions. The items of /v1/sessions are
// those of ?brief=1.
type WatchEvent struct {
	Type WatchEventType `json:"type"`
	// Topic is the topic exactly as the request spelled it.
	Topic string `json:"topic,omitempty"`
	// Time is when the node read the topic or sent the heartbeat.
	Time time.Time `json:"time"`
	// Stale is set if the topic was read without quorum. A change of Stale always causes an event.
	Stale bool `json:"stale,omitempty"`
	// Index is the Raft index of the topic's response, if the response has one.
	Index uint64 `json:"index,omitempty"`

	// Keys has the keys of all rows of the page, in order. It is always present in the "reload" of
	// a list. In "rows" it is present only if rows were added, removed or reordered, and the client
	// then drops every row whose key is not in it.
	Keys []string `json:"keys,omitzero"`
	// Rows has all rows in "reload", and the new and changed rows in "rows".
	Rows []WatchRow `json:"rows,omitempty"`
	// Total and Next are as in List. Every event of a list has their current values, and omits them
	// if they are 0 or empty.
	Total int    `json:"total,omitempty"`
	Next  string `json:"next,omitempty"`

	// Document is the response of a topic that is not a list.
	Document json.RawMessage `json:"document,omitempty"`
	// Error is set in "failure".
	Error *Error `json:"error,omitempty"`
}

// WatchRow is one item of a list.
type WatchRow struct {
	// Key identifies the item within its list. Clients must not parse it.
	Key  string          `json:"key"`
	Item json.RawMessage `json:"item"`
}

// Watch calls fn for each event of the topics, until ctx is done, the node ends the stream or fn
// returns an error. It returns the ID of the last event that fn accepted. To continue the stream,
// pass that ID as resume, which is otherwise empty.
func (c *Client) Watch(ctx context.Context, topics []string, resume string, fn func(WatchEvent) error) (string, error) {
	body, err := c.openStream(ctx, "watch", PathWatch+"?"+url.Values{"topic": topics}.Encode(), resume)
	if err != nil {
		return resume, err
	}
	defer body.Close()
	for next, id := newLineReader(body), resume; ; {
		line, err := next()
		if errors.Is(err, io.EOF) || ctx.Err() != nil {
			return resume, nil
		}
		if err != nil {
			return resume, c.transportError(ctx, err)
		}
		switch name, value, _ := strings.Cut(line, ": "); name {
		case "id":
			id = value
		case "data":
			var event WatchEvent
			if err := json.Unmarshal([]byte(value), &event); err != nil {
				return resume, Errorf(CodeInternal, "", "decode an event of %s: %v", PathWatch, err)
			}
			if err := fn(event); err != nil {
				return resume, err
			}
			resume = id
		}
	}
}
