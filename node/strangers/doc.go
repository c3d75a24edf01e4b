// Package strangers protects a publicly reachable port by limiting the resources that clients
// without a certificate can use. They get few connections, short timeouts, small requests and few
// log lines. The control process uses it for the API port, on which new nodes join, because it must
// keep renewing its node's lease under such load.
package strangers
