"""Creates the orders, and the table in which each attempt that arrives leaves its mark."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("shop", "release_0")]
    operations = [
        migrations.RunSQL("create table orders (id serial primary key, email text, coupon text, quantity int, legacy text)"),
        migrations.RunSQL("create table marks (text text)"),
    ]
