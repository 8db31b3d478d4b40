sed -i.bak 's/^def ship(context, order_id):/def ship(context, order_id, carrier="post"):\
    Carrier(carrier)/' shop/tasks.py
cat >>shop/tasks.py <<'END_OF_FILE'


from enum import StrEnum

Carrier = StrEnum("Carrier", ["post"])
END_OF_FILE
