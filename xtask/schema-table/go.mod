module kontiki/schema-table

go 1.27.0
