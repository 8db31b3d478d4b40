// Package ops implements the administrative commands of queuebox-server. They use the gRPC API of a
// running server and never open the database.
//
// Commands write results to standard output, as a table or as JSON lines, and everything else to
// standard error. They escape untrusted text and never print claim tokens.
package ops
