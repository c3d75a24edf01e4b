// Package supervisor supervises the worker processes of a node. It sends them the cluster state,
// followed by the node lease. Kinds lists the workers. The control process handles their requests
// through Config.Request.
package supervisor
