package mssql_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/sqlc-dev/teesql/ast"
	"github.com/stretchr/testify/require"
)

// procedures lists the expected parameters and lock hints of the client transaction procedures
// (E12). The hints give the same locks at any isolation level of the caller.
var procedures = map[string]struct{ parameters, locks string }{
	"decode_claim": {parameters: "message_id claim_token queue_id position token"},
	"reject":       {parameters: "problem"},
	"encode_name":  {parameters: "argument value name"},
	"check_map":    {parameters: "argument json max_bytes"},
	"mark_settlement": {
		parameters: "raise action queue message_id claim_token delay_ms reason_code error result",
		locks:      "queue_guard READCOMMITTEDLOCK, message UPDLOCK ROWLOCK REPEATABLEREAD, queue READCOMMITTEDLOCK, marked, message ROWLOCK REPEATABLEREAD",
	},
	"complete":    {parameters: "queue message_id claim_token result"},
	"retry":       {parameters: "queue message_id claim_token delay_ms error"},
	"dead_letter": {parameters: "queue message_id claim_token reason_code error"},
	"settle":      {parameters: "queue action message_id claim_token delay_ms reason_code error result"},
	"outcome": {
		parameters: "queue message_id claim_token",
		locks:      "queue_guard READCOMMITTEDLOCK, message READCOMMITTEDLOCK, settlement READCOMMITTEDLOCK, completed READCOMMITTEDLOCK, dead READCOMMITTEDLOCK",
	},
	"enqueue": {
		parameters: "queue payload content_type attributes metadata idempotency_key ordering_key priority delay_ms available_time max_attempts expire_time json reference group_key batch_key batch_queue after_batch require_success replace_pending max_delay_ms group_inherited batch_inherited",
		locks:      "incoming",
	},
}

// callProblems checks every EXEC in tr against the procedure that it calls: each argument must match
// a parameter, OUTPUT must match too, and a parameter without a default must be given.
func callProblems(tr tree, l dbSchema) (found []string) {
	for _, call := range all[*ast.ExecutableProcedureReference](tr.statements) {
		name := call.ProcedureReference.ProcedureReference.Name.BaseIdentifier.Value
		target, ok := l.procedures[name]
		if !ok {
			found = append(found, "no procedure "+name)
			continue
		}
		parameters := target.statements[0].(*ast.CreateProcedureStatement).Parameters //nolint:forcetypeassert // The map holds only procedures.
		given := map[int]bool{}
		for i, a := range call.Parameters {
			if a.Variable != nil {
				i = slices.IndexFunc(parameters, func(p *ast.ProcedureParameter) bool { return p.VariableName.Value == a.Variable.Name })
			}
			if i < 0 || i >= len(parameters) || given[i] || a.IsOutput != (parameters[i].Modifier == "Output") {
				found = append(found, fmt.Sprintf("%s: an argument does not match parameter %d", name, i+1))
			}
			given[i] = true
		}
		for i, p := range parameters {
			if !given[i] && p.Value == nil {
				found = append(found, name+" needs "+p.VariableName.Value)
			}
		}
	}
	return found
}

func procedureNames(l dbSchema) []string { return slices.Sorted(maps.Keys(l.procedures)) }

// The procedures must pass the applicable lint rules (E12, S13).
//
// Rules: E12
func TestProcedures_Parse(t *testing.T) {
	l := readSchema(t)
	require.Equal(t, slices.Sorted(maps.Keys(procedures)), procedureNames(l))
	for name, want := range procedures {
		t.Run(name, func(t *testing.T) {
			tr := l.procedures[name]
			p := tr.statements[0].(*ast.CreateProcedureStatement) //nolint:forcetypeassert // The map holds only procedures.
			require.Equal(t, "queuebox", p.ProcedureReference.Name.SchemaIdentifier.Value)
			var parameters []string
			for _, x := range p.Parameters {
				parameters = append(parameters, strings.TrimPrefix(x.VariableName.Value, "@"))
			}
			require.Equal(t, want.parameters, strings.Join(parameters, " "))
			f := file{name: name, text: tr.text, tree: tr, clock: "@now"}
			require.Equal(t, sortedHints(want.locks), locksOf(tr))
			for _, r := range rules {
				if slices.Contains([]string{"schema", "hints", "columns", "text", "where", "pinned", "seek", "bounded", "literals", "order", "sequence", "insert"}, r.name) {
					require.Empty(t, r.check(f, wants[name], l), r.name)
				}
			}
			require.Empty(t, callProblems(tr, l))
			require.Empty(t, all[*ast.WithCtesAndXmlNamespaces](tr.statements))
			for _, s := range all[ast.Statement](tr.statements) {
				switch s := s.(type) {
				case *ast.ExecuteStatement:
					require.Regexp(t, `^EXEC queuebox\.\w+ `, tr.source(s), "a stray word was parsed as a procedure call")
				case *ast.MergeStatement, *ast.TruncateTableStatement, *ast.RollbackTransactionStatement:
					t.Errorf("%s is not allowed in a client transaction", kind(s))
				case *ast.BeginTransactionStatement, *ast.CommitTransactionStatement:
					require.Equal(t, "mark_settlement", name, "%s is not allowed in a client transaction", kind(s))
				}
			}
		})
	}
}

// With XACT_ABORT on, THROW rolls back the caller's earlier writes, and its later ones then commit
// alone. The caller's session may have the option on, so enqueue must turn it off before anything
// can fail, and nothing that it calls may turn it on again (E12).
//
// Rules: E12
func TestProcedures_RefusedEnqueueKeepsTheTransaction(t *testing.T) {
	l := readSchema(t)
	var optionsSet func(tr tree) []string
	optionsSet = func(tr tree) (found []string) {
		for _, s := range all[*ast.PredicateSetStatement](tr.statements) {
			if text := tr.source(s); text != "SET NOCOUNT ON;" {
				found = append(found, text)
			}
		}
		require.Empty(t, all[*ast.RollbackTransactionStatement](tr.statements))
		for _, call := range all[*ast.ExecutableProcedureReference](tr.statements) {
			name := call.ProcedureReference.ProcedureReference.Name.BaseIdentifier.Value
			found = append(found, optionsSet(l.procedures[name])...)
		}
		return found
	}
	const off = "SET XACT_ABORT OFF;"
	require.Equal(t, []string{off}, optionsSet(readFile(t, "client/enqueue").tree))

	enqueue := l.procedures["enqueue"]
	body := all[*ast.BeginEndBlockStatement](enqueue.statements)[0].StatementList.Statements
	require.Equal(t, off, enqueue.source(body[1]), "only NOCOUNT comes earlier")
}

// With XACT_ABORT off, an error such as a lock timeout ends only its statement. The caller's batch
// would continue, and commit its rows without the message (E12).
//
// Rules: E12
func TestProcedures_FailedEnqueueEndsTheBatch(t *testing.T) {
	enqueue := readSchema(t).procedures["enqueue"]
	guards := all[*ast.TryCatchStatement](enqueue.statements)
	require.Len(t, guards, 1)

	inserts := all[*ast.InsertStatement](enqueue.statements)
	require.Equal(t, inserts, all[*ast.InsertStatement](guards[0].TryStatements.Statements))
	handler := guards[0].CatchStatements.Statements
	require.Len(t, handler, 1)
	require.IsType(t, &ast.ThrowStatement{}, handler[0])
}

// A read that inherits the caller's SERIALIZABLE level locks a key range. For a lost claim, that can
// be the range after the last message, into which every enqueue inserts (E12).
//
// Rules: E12
func TestProcedures_TakeNoRangeLocks(t *testing.T) {
	for name, tr := range readSchema(t).procedures {
		for _, tb := range tr.tables() {
			if tb.name == "marked" || tb.name == "incoming" {
				continue // only inserted into
			}
			has := func(hint string) bool { return slices.Contains(tb.hints, hint) }
			require.True(t, has("REPEATABLEREAD") || has("READCOMMITTEDLOCK") && !has("UPDLOCK"),
				"%s reads %s at the caller's isolation level: %q", name, tb.name, tb.hints)
		}
	}
}

// The settlement procedure must lock the message before it reads the clock to check the lease (E12,
// S13). It must insert into the marked table before updating the message, because replicas apply
// only the settlements listed in that table.
//
// Rules: E12, S13
func TestProcedures_MarkStatementOrder(t *testing.T) {
	for _, problem := range markProblems(readSchema(t)) {
		t.Error(problem)
	}
}

func markProblems(l dbSchema) []string {
	tr := l.procedures["mark_settlement"]
	found := fences(file{name: "mark_settlement", text: tr.text, tree: tr, clock: "@now"}, want{fenced: true}, l)
	var order []string
	for _, s := range all[ast.Statement](tr.statements) {
		switch s := s.(type) {
		case *ast.SelectStatement:
			if strings.Contains(tr.source(s), "UPDLOCK") {
				order = append(order, "lock")
			}
		case *ast.SetVariableStatement:
			if tr.source(s) == "SET @now = SYSUTCDATETIME();" {
				order = append(order, "clock")
			}
		case *ast.InsertStatement:
			order = append(order, "mark")
		case *ast.UpdateStatement:
			order = append(order, "settle")
		}
	}
	if got := strings.Join(order, ", "); got != "lock, clock, mark, settle" {
		found = append(found, "the order is "+got)
	}
	if n := strings.Count(tr.text, "SYSUTCDATETIME"); n != 1 {
		found = append(found, fmt.Sprintf("the clock is read %d times", n))
	}
	return found
}

// Client statements must use their placeholders in the order that GetTransactionSql documents.
//
// Rules: E12
func TestProcedures_ClientStatementsCallProcedures(t *testing.T) {
	l := readSchema(t)
	for name, want := range map[string]struct {
		procedure string
		given     int // number of caller-supplied arguments
	}{
		"complete": {"settle", 3}, "retry": {"settle", 4}, "dead_letter": {"settle", 4}, "outcome": {"outcome", 2}, "enqueue": {"enqueue", 10},
	} {
		tr := readFile(t, "client/"+name).tree
		kinds := tr.kinds()
		if name == "enqueue" || name == "complete" {
			// These statements first convert their binary argument and store it in a variable,
			// because EXEC arguments cannot be expressions.
			require.Equal(t, "DECLAREVARIABLE", kinds[0], name)
			kinds = kinds[1:]
		}
		require.Equal(t, []string{"EXECUTE"}, kinds, name)
		call := all[*ast.ExecutableProcedureReference](tr.statements)
		require.Len(t, call, 1, name)
		require.Contains(t, tr.text, "EXEC queuebox."+want.procedure+" ", name)
		require.Empty(t, callProblems(tr, l), name)
		var given []string
		for _, v := range all[*ast.VariableReference](tr.statements) {
			if strings.ContainsAny(v.Name, "0123456789") { // a placeholder
				given = append(given, v.Name)
			}
		}
		require.Len(t, given, want.given, name)
		for i, v := range given {
			require.Equal(t, "@p"+string(rune('1'+i)), strings.Replace(v, "@p10", "@p:", 1), "%s: each once and in order", name)
		}
	}
}
