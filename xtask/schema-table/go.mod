module kontiki/schema-table

go 1.24
