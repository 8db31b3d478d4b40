# Turns _sync.py into _aio.py.
1s/.*/"""The asyncio API. Generated from _sync.py by make generate; do not edit."""/
s/^from collections.abc /from asyncio import to_thread, wrap_future\n&/
/^from ._runtime import block$/d
s/\b(Client|Queue|Enqueued|StartedBatch|Handle|Worker)\b/Async\1/g
/def (queue|task|member)\(/!s/^    def /    async def /
s/__(enter|exit)__/__a\1__/
s/\bblock\(/await wrap_future(/
s/self\._run\(/await self._run_async(/
s/self\._core\.close\(\)/await to_thread(self._core.close)/
s/self\.(close|queue\.\w+)\(/await &/
s/import execute$/&_async/
s/ execute\(/ await execute_async(/
s/a DB-API or Django connection/an asynchronous psycopg connection, an asyncpg connection or pool/
